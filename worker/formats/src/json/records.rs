//! Finds the rows of a file that is one object, as services return it: `{"channel": {…}, "feeds": [{…}, …]}`.
//!
//! The option `'json.records'` gives their position. Without it the root is a row; but if the root has none of the
//! table's columns, and the objects of an array in it have some, these are the rows.

use super::cursor::JsonCursor;
use crate::field_error::FieldParseResult;
use crate::key_index::JsonKeyIndex;
use std::collections::{BTreeMap, BTreeSet};

/// Where the rows of a JSON file are, as detected from its head.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum DetectedRowsPath {
    /// The root value is itself a row, or an array of rows.
    Root,
    /// The rows are the items of the array at this path of keys.
    Behind(Vec<String>),
    /// The location is ambiguous: the objects at each of these key paths have some of the table's columns.
    Perhaps(Vec<Vec<String>>),
}

/// For each path of keys in a JSON file: the table's columns that the objects there have, and whether those objects are
/// items of an array.
#[derive(Default)]
struct Objects(BTreeMap<Vec<String>, (BTreeSet<usize>, bool)>);

pub(super) fn place(head: &[u8], whole: bool, keys: &JsonKeyIndex) -> DetectedRowsPath {
    let mut cursor = JsonCursor { lenient: true, multiline: true, ..JsonCursor::new(head) };
    cursor.space();
    if cursor.peek() != b'{' {
        return DetectedRowsPath::Root;
    }

    let mut objects = Objects::default();
    let read = objects.look(&mut cursor, keys, &mut Vec::new(), 1, false);
    cursor.space();

    // Check whether the file is one JSON value rather than one per row. A value that is longer than the examined bytes
    // counts too: parsing it fails only in their last line.
    let is_one = match read {
        Ok(()) => whole && cursor.at == head.len(),
        Err(_) => !whole && memchr::memchr(b'\n', &head[cursor.at.min(head.len())..]).is_none(),
    };
    let at_root = objects.0.remove(&Vec::<String>::new()).is_some_and(|(columns, _)| !columns.is_empty());
    if at_root || !is_one {
        return DetectedRowsPath::Root;
    }

    let most = objects.0.values().map(|(columns, _)| columns.len()).max().unwrap_or(0);
    let best = objects.0.into_iter().filter(|(_, (columns, _))| most > 0 && columns.len() == most);
    let (arrays, others): (Vec<_>, Vec<_>) = best.partition(|(_, (_, in_array))| *in_array);
    let mut paths: Vec<Vec<String>> = arrays.into_iter().map(|(path, _)| path).collect();
    if paths.len() == 1 {
        return DetectedRowsPath::Behind(paths.remove(0));
    }

    paths.extend(others.into_iter().map(|(path, _)| path));
    if paths.is_empty() { DetectedRowsPath::Root } else { DetectedRowsPath::Perhaps(paths) }
}

impl Objects {
    /// Records the key path and columns of each object within the JSON value at the cursor.
    fn look(
        &mut self,
        cursor: &mut JsonCursor,
        keys: &JsonKeyIndex,
        path: &mut Vec<String>,
        depth: u32,
        in_array: bool,
    ) -> FieldParseResult<()> {
        let mut first = true;
        let mut name = Vec::new();
        match cursor.peek() {
            b'{' => {
                cursor.open(depth)?;
                let object = self.0.entry(path.clone()).or_default();
                object.1 |= in_array;
                while cursor.more(b'}', &mut first)? {
                    cursor.key(&mut name)?;
                    if let Some(column) = keys.column(&name) {
                        self.0.entry(path.clone()).or_default().0.insert(column);
                    }
                    path.push(String::from_utf8_lossy(&name).into_owned());
                    self.look(cursor, keys, path, depth + 1, false)?;
                    path.pop();
                }
            }
            b'[' => {
                cursor.open(depth)?;
                while cursor.more(b']', &mut first)? {
                    self.look(cursor, keys, path, depth + 1, true)?;
                }
            }
            _ => cursor.skip(depth)?,
        }
        Ok(())
    }
}

/// The path in the notation of `'json.records'`: `$.feeds[*]`.
pub(super) fn shown(path: &[String]) -> String {
    let plain = |key: &String| !key.is_empty() && key.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
    let step = |key: &String| if plain(key) { format!(".{key}") } else { format!("['{}']", key.replace('\'', "''")) };
    format!("${}", path.iter().map(step).collect::<String>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_are_found_where_objects_of_an_array_have_the_columns() {
        let keys = JsonKeyIndex::new(["created_at", "field1"].into_iter());
        let behind = |path: &[&str]| DetectedRowsPath::Behind(path.iter().map(|key| key.to_string()).collect());
        let feeds = r#"{"channel":{"id":9,"created_at":"x"},"feeds":[{"created_at":"y","field1":"1"},{"field1":"2"}]}"#;
        for (text, whole, expected) in [
            (feeds, true, behind(&["feeds"])),
            (&feeds[..feeds.len() - 9], false, behind(&["feeds"])),
            (r#"{"a":[{"b":{"c":[{"field1":1}]}}]}"#, true, behind(&["a", "b", "c"])),
            (r#"{"field1":7,"feeds":[{"created_at":"y","field1":"1"}]}"#, true, DetectedRowsPath::Root),
            (r#"{"other":7}"#, true, DetectedRowsPath::Root),
            ("{\"log\":[{\"field1\":1}]}\n{\"field1\":2}\n", true, DetectedRowsPath::Root),
            ("{\"log\":[{\"field1\":1}]}\n", false, DetectedRowsPath::Root),
            (r#"[{"feeds":[{"field1":"1"}]}]"#, true, DetectedRowsPath::Root),
            (r#"{"result":{"field1":7}}"#, true, DetectedRowsPath::Perhaps(vec![vec!["result".into()]])),
            (
                r#"{"in":[{"field1":7}],"out":[{"field1":8}]}"#,
                true,
                DetectedRowsPath::Perhaps(vec![vec!["in".into()], vec!["out".into()]]),
            ),
        ] {
            assert_eq!(place(text.as_bytes(), whole, &keys), expected, "{text}");
        }
    }
}
