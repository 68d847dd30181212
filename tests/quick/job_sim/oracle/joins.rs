//! Recomputes joins.

use super::has_other_value;
use super::windows::{format_time, list_windows};
use crate::inputs::Versions;
use crate::query::{JoinType, Row, Window};

pub fn join(
    kind: JoinType,
    left: &[Row],
    right: &[Row],
    pairs_ids: bool,
    matches: impl Fn(&Row, &Row) -> bool,
) -> Vec<Row> {
    let combine = |l: &Row, r: &Row| Row {
        id: if pairs_ids { format!("({},{})", l.id, r.id) } else { l.id.clone() },
        k: l.k.or(r.k),
        v: Some(l.v.unwrap_or(0) + r.v.unwrap_or(0)),
        x: l.x,
        ts: l.ts,
        ..Row::default()
    };

    let mut rows = Vec::new();
    for l in left {
        let partners: Vec<&Row> = right.iter().filter(|r| matches(l, r)).collect();
        match kind {
            JoinType::Semi | JoinType::Anti => {
                rows.extend((partners.is_empty() == (kind == JoinType::Anti)).then(|| l.clone()))
            }
            JoinType::Left | JoinType::Full if partners.is_empty() => rows.push(combine(l, &Row::default())),
            _ => rows.extend(partners.iter().map(|r| combine(l, r))),
        }
    }

    let unmatched = right
        .iter()
        .filter(|r| matches!(kind, JoinType::Right | JoinType::Full) && !left.iter().any(|l| matches(l, r)));
    rows.extend(unmatched.map(|r| combine(&Row::default(), r)));
    rows
}

pub fn join_hopping_windows(kind: JoinType, left: &[Row], right: &[Row]) -> Vec<Row> {
    // `extra` holds the end of the window.
    let [left, right] = [left, right].map(|rows| {
        let mut assigned = Vec::new();
        for (span, rows) in list_windows(Window::Hop, rows) {
            let assign =
                |row: Row| Row { id: format!("{}@{}", row.id, format_time(span.end)), extra: Some(span.end), ..row };
            assigned.extend(rows.into_iter().map(assign));
        }
        assigned
    });
    join(kind, &left, &right, true, |l, r| {
        l.k.is_some() && (l.k, l.extra) == (r.k, r.extra) && l.v.is_some() && l.v <= r.v
    })
}

pub fn join_versions(kind: JoinType, left: &[Row], versions: &Versions) -> Vec<Row> {
    let find_version = |row: &Row| versions.get(&row.k?.to_string())?.range(..=row.ts).next_back()?.1.clone();
    left.chunks(1).flat_map(|row| join(kind, row, find_version(&row[0]).as_slice(), false, has_other_value)).collect()
}

/// Joins a row with the numbers below its key modulo 4.
pub fn look_up_numbers(kind: JoinType, row: &Row) -> Vec<Row> {
    let numbers = (0..row.k.unwrap_or(0) % 4).map(|v| Row { id: v.to_string(), v: Some(v), ..Row::default() });
    join(kind, std::slice::from_ref(row), &Vec::from_iter(numbers), true, |_, _| true)
}
