//! Changes one word of a job's queries, without knowing what that means.

use crate::query::Step;
use crate::scenario::Job;
use rand::SeedableRng;
use rand::rngs::SmallRng;
use rand::seq::IteratorRandom;

const WORDS: &[(&str, &str)] = &[
    ("Left JOIN", "JOIN"),
    ("Inner JOIN", "LEFT JOIN"),
    ("Full JOIN", "RIGHT JOIN"),
    ("LEFT JOIN", "JOIN"),
    ("MAX(", "MIN("),
    ("SUM(", "AVG("),
    ("SUM(", "SUM(DISTINCT "),
    ("(DISTINCT ", "("),
    (" DESC", ""),
    (" > ", " >= "),
    (" <= ", " < "),
    (" AND ", " OR "),
    ("NOT ", ""),
    ("(v", "(k"),
    ("l.k", "l.v"),
    ("r.k", "r.v"),
    ("l.v", "r.v"),
    ("t.v", "t.k"),
    ("BY k", "BY v"),
    ("id, k, v, x, ts FROM", "id, v AS k, k AS v, x, ts FROM"),
    ("k, v, x, ts FROM", "k, v + 1 AS v, x, ts FROM"),
    (" AS v,", " + 1 AS v,"),
    ("x, ts, ", "x, CAST(NULL AS TIMESTAMP(3)), "),
    ("HOP(", "CUMULATE("),
    ("`A`", "`B`"),
];

const NUMBERS: &[(&str, &str)] = &[
    (" 1", " 2"),
    (" 2", " 3"),
    (" 3", " 4"),
    ("INTERVAL '0.5", "INTERVAL '1"),
    ("INTERVAL '1", "INTERVAL '2"),
    ("INTERVAL '2", "INTERVAL '1"),
    ("INTERVAL '6", "INTERVAL '4"),
];

pub fn apply_text_edit(queries: &mut String, job: &Job, seed: u64) {
    // time-series.md: the arguments of these functions may change, and apply from then on.
    let has_settings = job.any(|step| step.fills_gaps() || step == Step::SetEventTime);
    let replacements = WORDS.iter().chain(if has_settings { &[] } else { NUMBERS });

    let mut random = SmallRng::seed_from_u64(seed);
    let Some((old, new)) = replacements.filter(|(old, _)| queries.contains(old)).choose(&mut random) else { return };
    let (start, _) = queries.match_indices(old).choose(&mut random).expect("an occurrence");
    queries.replace_range(start..start + old.len(), new);
}
