//! Reads the contents of sinks, and compares them with expected rows.

use crate::allowances::are_close;
use crate::query::Row;
use crate::scenario::Insert;
use crate::sink::SinkChange;
use std::collections::BTreeMap;

/// The kind of promise that a run has broken. Shrinking keeps it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Violation {
    Planning,
    JobFailed,
    Result,
    Retraction,
    Watermark,
    Lateness,
    Progress,
    Edit,
    Protocol,
}

#[derive(Debug)]
pub struct Failure(pub Violation, pub String);

pub type Checked<T = ()> = Result<T, Failure>;

impl From<ef_worker::error::Error> for Failure {
    fn from(error: ef_worker::error::Error) -> Failure {
        Failure(Violation::JobFailed, error.message)
    }
}

pub fn require(holds: bool, violation: Violation, describe: impl FnOnce() -> String) -> Checked {
    if holds { Ok(()) } else { Err(Failure(violation, describe())) }
}

/// Applies a sink's changes in the order of their arrival. In a log, each retraction must match an earlier row exactly.
pub fn read_sink(changes: &[SinkChange], insert: &Insert, omits_x: bool) -> Checked<BTreeMap<String, Vec<Row>>> {
    let table = format!("sink{}", insert.sink);
    let mut contents: BTreeMap<String, Vec<Row>> = BTreeMap::new();

    for SinkChange { retracts, row, follows_unknown_delete, .. } in
        changes.iter().filter(|change| change.table == table)
    {
        let row = &Row { x: row.x.filter(|_| !omits_x), ..row.clone() };
        let rows = contents.entry(row.id.clone()).or_default();
        if insert.upserts {
            rows.clear();
        } else if *retracts && !(rows.is_empty() && *follows_unknown_delete) {
            let position =
                rows.iter().position(|known| are_equal(known, row, |a, b| a == b || a.is_nan() && b.is_nan()));
            let position = position
                .ok_or_else(|| Failure(Violation::Retraction, format!("{table} retracts {row:?} from {rows:?}")))?;
            rows.remove(position);
        }
        rows.extend((!retracts).then(|| row.clone()));
    }

    contents.retain(|_, rows| !rows.is_empty());
    Ok(contents)
}

fn are_equal(a: &Row, b: &Row, are_floats_equal: fn(f64, f64) -> bool) -> bool {
    (a.k, a.v, a.ts, a.x.is_some()) == (b.k, b.v, b.ts, b.x.is_some())
        && a.x.zip(b.x).is_none_or(|(a, b)| are_floats_equal(a, b))
}

/// Describes the first expected row that is not the last one of its id. With `is_complete`, other ids count too.
pub fn find_difference(
    mut contents: BTreeMap<String, Vec<Row>>,
    expected: &[Row],
    is_complete: bool,
) -> Option<String> {
    for row in expected {
        let found = contents.remove(&row.id).and_then(|mut rows| rows.pop());
        if !found.as_ref().is_some_and(|found| are_equal(found, row, are_close)) {
            return Some(format!("expected {row:?}, found {found:?}"));
        }
    }
    contents.values().next().filter(|_| is_complete).map(|rows| format!("unexpected {rows:?}"))
}
