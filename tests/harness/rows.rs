//! Compares rows of strings as multisets, with a relative tolerance for numbers.

use serde_json::Value;
use std::path::Path;

/// One result row with its values as strings, in the order of the expected columns. NULL is the empty string.
pub type StringRow = Vec<String>;

/// Parses CSV that has a header line and no embedded newlines.
pub fn csv(text: &str) -> (Vec<String>, Vec<StringRow>) {
    let mut lines = text.lines().map(split_csv);
    let header = lines.next().expect("a header line");
    (header, lines.collect())
}

fn split_csv(line: &str) -> StringRow {
    let mut fields = vec![String::new()];
    let mut quoted = false;
    let mut chars = line.chars().peekable();
    while let Some(c) = chars.next() {
        let field = fields.last_mut().expect("never empty");
        match c {
            '"' if quoted && chars.peek() == Some(&'"') => {
                field.push('"');
                chars.next();
            }
            '"' => quoted = !quoted,
            ',' if !quoted => fields.push(String::new()),
            c => field.push(c),
        }
    }
    fields
}

/// Parses NDJSON into rows with the values of `columns`.
pub fn ndjson(text: &str, columns: &[String]) -> Vec<StringRow> {
    text.lines()
        .filter(|line| !line.is_empty())
        .map(|line| {
            let value: Value = serde_json::from_str(line).unwrap_or_else(|e| panic!("{e} in line {line}"));
            let object = value.as_object().unwrap_or_else(|| panic!("not an object: {line}"));
            assert_eq!(object.len(), columns.len(), "{columns:?} expected, found {line}");
            columns
                .iter()
                .map(|column| match object.get(column) {
                    None => panic!("no `{column}` in {line}"),
                    Some(Value::Null) => String::new(),
                    Some(Value::String(text)) => text.clone(),
                    Some(other) => other.to_string(),
                })
                .collect()
        })
        .collect()
}

/// The concatenated contents of all visible files in a sink's directory.
pub fn directory(path: &Path) -> String {
    let mut text = String::new();
    let mut entries: Vec<_> = match std::fs::read_dir(path) {
        Ok(entries) => entries.map(|e| e.expect("readable").path()).collect(),
        Err(_) => return text,
    };
    entries.sort();
    for file in entries {
        let name = file.file_name().expect("a name").to_string_lossy().into_owned();
        if !name.starts_with(['.', '_']) && file.is_file() {
            text.push_str(&std::fs::read_to_string(&file).expect("a readable file"));
        }
    }
    text
}

/// The sorted lines of a sink's directory. Unlike the tests, this crate is optimized, which matters for a million lines.
pub fn read_sorted_lines(path: &Path) -> Vec<String> {
    let mut lines: Vec<String> = directory(path).lines().map(String::from).collect();
    lines.sort_unstable();
    lines
}

fn number(text: &str) -> Option<f64> {
    text.parse().ok()
}

/// Whether the values are equal as strings, or as numbers within `tolerance` (relative above 1, absolute below).
fn same(a: &str, b: &str, tolerance: f64) -> bool {
    a == b
        || matches!((number(a), number(b)), (Some(x), Some(y)) if (x - y).abs() <= tolerance * x.abs().max(y.abs()).max(1.0))
}

/// Panics with the first difference. Rows are paired by their `exact` leading columns in sorted order, then compared
/// column by column.
#[track_caller]
pub fn assert_same(what: &str, found: Vec<StringRow>, expected: Vec<StringRow>, tolerance: f64) {
    if let Err(difference) = compare(&found, &expected, tolerance) {
        panic!("{what}: {difference}");
    }
}

/// Returns a description of the first difference, if there is one.
pub fn compare(found: &[StringRow], expected: &[StringRow], tolerance: f64) -> Result<(), String> {
    for (i, (f, e)) in sort_rows(found).into_iter().zip(sort_rows(expected)).enumerate() {
        if !f.iter().zip(e).all(|(a, b)| same(a, b, tolerance)) {
            return Err(format!("row {i} of {} in order: found {f:?}, expected {e:?}", expected.len()));
        }
    }
    if found.len() != expected.len() {
        return Err(format!("{} rows found, {} expected", found.len(), expected.len()));
    }
    Ok(())
}

fn sort_rows(rows: &[StringRow]) -> Vec<&StringRow> {
    let mut keyed: Vec<_> = rows.iter().map(|row| (build_sort_key(row), row)).collect();
    keyed.sort_by(|a, b| a.0.partial_cmp(&b.0).unwrap_or(std::cmp::Ordering::Equal));
    keyed.into_iter().map(|(_, row)| row).collect()
}

/// Floating-point columns only break ties: a difference in their last digits must not change a row's position.
fn build_sort_key(row: &[String]) -> (Vec<&str>, Vec<f64>) {
    let exact =
        row.iter().map(|value| if value.contains('.') && number(value).is_some() { "" } else { value.as_str() });
    (exact.collect(), row.iter().filter_map(|value| number(value)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rows(text: &[&str]) -> Vec<StringRow> {
        text.iter().map(|line| split_csv(line)).collect()
    }

    #[test]
    fn comparison_sees_a_missing_a_double_and_a_wrong_row() {
        let good = || rows(&["a,1,0.5", "b,2,0.25", "b,2,0.25"]);
        let check = |found: &[&str]| compare(&rows(found), &good(), 1e-9);
        assert_eq!(check(&["b,2,0.25", "a,1,0.5000000000001", "b,2,0.25"]), Ok(()));
        assert!(check(&["a,1,0.5", "b,2,0.25"]).is_err());
        assert!(check(&["a,1,0.5", "a,1,0.5", "b,2,0.25"]).is_err());
        assert!(check(&["a,1,0.5", "b,2,0.25", "b,2,0.26"]).is_err());
        assert!(check(&["a,1,0.5", "b,2,0.25", "b,3,0.25"]).is_err());
    }
}
