//! Hive-style partition folders, such as `site=plant-a/day=2026-03-14`.

use std::fmt::Write;

/// What Hive, Spark, pandas and DuckDB write for NULL.
const HIVE_NULL: &str = "__HIVE_DEFAULT_PARTITION__";

fn escape(text: &str, escapes_first: bool, out: &mut String) {
    for (at, char) in text.char_indices() {
        if char.is_ascii_control() || "\"#%'*/:=?\\{}[]^".contains(char) || at == 0 && escapes_first {
            write!(out, "%{:02X}", char as u8).unwrap_or_default()
        } else {
            out.push(char)
        }
    }
}

fn unescape(text: &str) -> Vec<u8> {
    let mut rest = text.as_bytes();
    let mut plain = Vec::new();
    while let [first, after @ ..] = rest {
        let escaped = after
            .get(..2)
            .filter(|_| *first == b'%')
            .and_then(|hex| u8::from_str_radix(str::from_utf8(hex).ok()?, 16).ok());
        plain.push(escaped.unwrap_or(*first));
        rest = &after[2 * usize::from(escaped.is_some())..];
    }
    plain
}

/// Appends the folder of one partition column, with a slash. `null` stands for NULL and, as in Flink and Spark, for the empty
/// string; a string equal to it is escaped.
pub fn push_folder(column: &str, value: Option<&str>, null: &str, out: &mut String) {
    let value = value.filter(|value| !value.is_empty());

    escape(column, column.starts_with('.'), out);
    out.push('=');
    escape(value.unwrap_or(null), value.is_some_and(|value| value == null || value == HIVE_NULL), out);
    out.push('/');
}

/// The value of a column in the folders of a file's path. The outer `None`: there is no such folder. The inner one: NULL.
pub fn value_in(path: &str, column: &str, null: &str) -> Option<Option<Vec<u8>>> {
    let mut folders = path.rsplit('/').skip(1).filter_map(|folder| folder.split_once('='));
    let (_, value) = folders.find(|(name, _)| unescape(name).eq_ignore_ascii_case(column.as_bytes()))?;
    Some((value != null && value != HIVE_NULL).then(|| unescape(value)))
}

/// The names of the columns in the folders of a file's path.
pub fn list_columns(path: &str) -> Vec<String> {
    let (folders, _) = path.rsplit_once('/').unwrap_or_default();
    let pairs = folders.split('/').filter_map(|folder| folder.split_once('='));
    pairs.map(|(name, _)| String::from_utf8_lossy(&unescape(name)).into_owned()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_value_stays_one_folder_and_reads_back() {
        for value in [None, Some("../../x"), Some("a=b%2F:ü\n"), Some("NONE"), Some(HIVE_NULL)] {
            let mut path = "root/".to_owned();
            push_folder("site", value, "NONE", &mut path);
            assert_eq!(path.matches('/').count(), 2, "{path}");
            assert_eq!(value_in(&format!("{path}part"), "site", "NONE"), Some(value.map(|text| text.into())), "{path}");
        }
        let mut empty = String::new();
        push_folder("site", Some(""), "NONE", &mut empty);
        assert_eq!(empty, "site=NONE/");
        assert_eq!(value_in("site=/part", "site", "NONE"), Some(Some(vec![])));
        assert_eq!(value_in("day=1/site=x", "site", "NONE"), None);
    }
}
