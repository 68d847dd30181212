//! Parses a run's output: rows as JSON objects, changelogs materialized into tables, and the run's summary.

use serde_json::{Map, Value};
use std::collections::BTreeMap;
use std::path::Path;

/// One output row as a JSON object, keyed by column name.
pub type JsonRow = Map<String, Value>;

/// Parses NDJSON into objects.
#[track_caller]
pub fn objects(text: &str) -> Vec<JsonRow> {
    text.lines()
        .map(|line| serde_json::from_str(line).unwrap_or_else(|e| panic!("{e}: `{line}` is not one JSON object")))
        .collect()
}

/// Reads the file that `--summary-json` wrote.
#[track_caller]
pub fn json(path: &Path) -> Value {
    let text = std::fs::read_to_string(path).unwrap_or_else(|e| panic!("{}: {e}", path.display()));
    serde_json::from_str(&text).unwrap_or_else(|e| panic!("{}: {e}", path.display()))
}

/// Parses the changelog printed on standard output into (kind, row) pairs.
pub fn changes(text: &str) -> Vec<(String, JsonRow)> {
    let split = |mut object: JsonRow| {
        let kind = object.remove("_op").and_then(|op| Some(op.as_str()?.to_string())).expect("every change has `_op`");
        (kind, object)
    };
    objects(text).into_iter().map(split).collect()
}

/// Materializes a changelog by applying its changes in order. The error names the first change that is inconsistent
/// with the earlier ones.
pub fn add_up(changes: Vec<(String, JsonRow)>) -> Result<Vec<JsonRow>, String> {
    let mut table: BTreeMap<String, (u64, JsonRow)> = BTreeMap::new();
    for (kind, row) in changes {
        let text = serde_json::to_string(&row).expect("it was JSON before");
        let (count, _) = table.entry(text.clone()).or_insert((0, row));
        match kind.as_str() {
            "+I" | "+U" => *count += 1,
            "-U" | "-D" if *count > 0 => *count -= 1,
            "-U" | "-D" => return Err(format!("{kind} of a row that is not there: {text}")),
            other => return Err(format!("unknown kind of change `{other}`")),
        }
    }
    Ok(table.into_values().flat_map(|(count, row)| (0..count).map(move |_| row.clone())).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changelog_is_materialized_and_inconsistencies_are_detected() {
        let line = |op: &str, n: i64| format!("{{\"_op\":\"{op}\",\"n\":{n}}}\n");
        let text = line("+I", 1) + &line("-U", 1) + &line("+U", 2) + &line("+I", 3) + &line("-D", 3);
        let table = add_up(changes(&text)).expect("it fits");
        assert_eq!(table, objects("{\"n\":2}"));
        assert!(add_up(changes(&(line("+I", 1) + &line("-U", 2)))).is_err());
    }
}
