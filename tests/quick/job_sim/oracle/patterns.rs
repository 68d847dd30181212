//! Finds the matches of the generated patterns in one key's rows, which are sorted by time.

use super::{LONG_WINDOW_MS, time};
use crate::query::{Condition, Pattern, Row, Skip};

pub fn find_rises(mut rows: &[Row]) -> Vec<Row> {
    let mut rises = Vec::new();
    while let [low, high, ..] = rows {
        let is_rise = low.v.is_some() && high.v > low.v;
        rises.extend(is_rise.then(|| Row { v: low.v, ..high.clone() }));
        rows = &rows[1 + usize::from(is_rise)..];
    }
    rises
}

pub fn match_climb(rows: &[Row]) -> Option<Row> {
    let (low, later) = rows.split_first()?;
    let steps = later.iter().position(|row| !matches!(row.v, Some(3 | 4)))?;
    let high = &later[steps];

    let matches = low.v? < 3 && high.v? > 4 && time(high) - time(low) < LONG_WINDOW_MS;
    matches.then(|| Row { v: Some(steps as i64), x: low.x, ..high.clone() })
}

pub fn find_streaks(rows: &[Row]) -> Vec<Row> {
    let find_streak = |rows: &[Row]| {
        let (low, highs) = rows.split_last()?;
        let sum = highs.iter().filter_map(|high| high.v).sum();
        (highs.len() >= 2 && low.v? < 3).then(|| Row { v: Some(sum), x: highs[0].x, ..low.clone() })
    };
    rows.split_inclusive(|row| row.v < Some(3)).filter_map(find_streak).collect()
}

pub fn find_echoes(mut rows: &[Row]) -> Vec<Row> {
    let mut echoes = Vec::new();
    while let [head, later @ ..] = rows {
        let repeats_head = |row: &Row| row.v.zip(head.v).is_some_and(|(v, first)| v % 4 == first % 4);
        let gap = later.iter().take(4).take_while(|row| time(row) - time(head) < LONG_WINDOW_MS).position(repeats_head);

        echoes.extend(gap.map(|gap| Row { v: Some(gap as i64), x: head.x, ..later[gap].clone() }));
        rows = &later[gap.map_or(0, |gap| gap + 1)..];
    }
    echoes
}

/// The number of rows that each variable has taken.
type Path = [usize; 3];

pub fn find_matches(pattern: &Pattern, mut rows: &[Row]) -> Vec<Row> {
    let mut matches = Vec::new();
    while !rows.is_empty() {
        let path = match_first_rows(pattern, rows);
        matches.extend(path.map(|path| measure(path, rows)));

        let skipped = match (path, pattern.skip) {
            (None, _) | (_, Skip::ToNextRow) => 1,
            (Some(path), Skip::PastLastRow) => path.iter().sum(),
            (Some(path), Skip::ToFirst) => path[0],
            (Some(path), Skip::ToLast) => path[0] + path[1] - 1,
        };
        rows = &rows[skipped..];
    }
    matches
}

/// The match that begins with the first row and ends soonest. Of several, it is the one that prefers earlier variables.
fn match_first_rows(pattern: &Pattern, rows: &[Row]) -> Option<Path> {
    let has_enough = |path: &Path| path.iter().zip(pattern.variables).all(|(count, variable)| *count >= variable.least);
    let is_in_time = |row: &&Row| !pattern.has_time_limit || time(row) - time(&rows[0]) < LONG_WINDOW_MS;

    let mut paths = vec![[0; 3]];
    for _ in rows.iter().take_while(is_in_time) {
        let longer: Vec<Path> = paths.iter().flat_map(|path| extend_path(pattern, *path, rows)).collect();
        if let Some(path) =
            longer.iter().find(|path| has_enough(path) && (path[2] > 0 || !pattern.variables[1].keeps_rows()))
        {
            return Some(*path);
        }
        if longer.is_empty() {
            break;
        }
        paths = longer;
    }

    // sql.md: "If no `cool` row comes next, the match of `(hot+ cool?)` ends with the last `hot` row".
    paths.into_iter().find(has_enough)
}

/// The ways in which a path can take the next row.
fn extend_path(pattern: &Pattern, path: Path, rows: &[Row]) -> Vec<Path> {
    let mut paths = Vec::new();
    for index in path.iter().rposition(|count| *count > 0).unwrap_or(0)..path.len() {
        let variable = pattern.variables[index];
        let mut longer = path;
        longer[index] += 1;

        let fits = satisfies(variable.condition, &split_rows(longer, rows), index) == Some(true);
        paths.extend((fits && variable.most.is_none_or(|most| path[index] < most)).then_some(longer));

        if path[index] < variable.least || fits && variable.keeps_rows() {
            break;
        }
    }
    paths
}

fn split_rows([first, second, third]: Path, rows: &[Row]) -> [&[Row]; 3] {
    [&rows[..first], &rows[first..][..second], &rows[first + second..][..third]]
}

/// Evaluates a condition for the last row of a variable. None is UNKNOWN.
fn satisfies(condition: Condition, parts: &[&[Row]; 3], variable: usize) -> Option<bool> {
    let (row, earlier) = parts[variable].split_last()?;
    let first_values = parts[0].iter().filter_map(|row| row.v);
    Some(match condition {
        Condition::Any => true,
        Condition::Above(limit) => row.v? > limit,
        Condition::Below(limit) => row.v? < limit,
        Condition::Rises => row.v? >= parts[0].last()?.v?,
        Condition::StaysNear => (row.v? - parts[0].first()?.v?).abs() <= 2,
        Condition::HasParity => (row.v? + parts[0].last()?.v?) % 2 == 0,
        Condition::Changes => match earlier.last().and_then(|previous| previous.v) {
            Some(previous) => row.v? != previous,
            None => true,
        },
        Condition::SumBelow(limit) => parts[variable].iter().filter_map(|row| row.v).reduce(|sum, v| sum + v)? < limit,
        Condition::WithinSum => row.v? <= first_values.reduce(|sum, v| sum + v)?,
        Condition::WithinRange => {
            let count = first_values.clone().count() as i64;
            (first_values.clone().min()? - count..=first_values.max()? + count).contains(&row.v?)
        }
        Condition::IsSoon => row.v.is_some() && time(row) <= time(parts[0].first()?) + 3_000,
    })
}

fn measure(path: Path, rows: &[Row]) -> Row {
    let [_, second, third] = split_rows(path, rows);
    let read = |row: Option<&Row>| row.and_then(|row| row.v).unwrap_or(0);
    let sum: i64 = second.iter().filter_map(|row| row.v).sum();

    Row {
        id: rows[0].id.clone(),
        v: Some((path[0] + 3 * path[1] + path[2]) as i64),
        x: Some((sum + 10 * read(second.iter().nth_back(1)) + 100 * read(third.first())) as f64),
        ..rows[path.iter().sum::<usize>() - 1].clone()
    }
}
