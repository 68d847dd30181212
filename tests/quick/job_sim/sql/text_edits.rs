//! Changes one word of a job's SQL, without knowing what that means.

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
    ("(arrived)", "(ts)"),
    ("BY arrived", "BY ts"),
    ("BY t.k", "BY t.k, t.v"),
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

const DECLARATIONS: &[(&str, &str)] = &[
    ("ts TIMESTAMP(3), stored_k", "ms BIGINT, ts AS CAST(TO_TIMESTAMP_LTZ(ms + 700, 3) AS TIMESTAMP(3)), stored_k"),
    ("v INT,", "v DOUBLE,"),
    ("stored_k + 0", "stored_k + 1"),
];

pub fn apply_text_edit(sql: &mut String, job: &Job, seed: u64) {
    // time-series.md: the arguments of these functions may change, and apply from then on.
    let has_settings = job.any(|step| step.fills_gaps() || step == Step::SetEventTime);
    let first_view = sql.find("CREATE VIEW").expect("a query");
    let of_queries = WORDS.iter().chain(if has_settings { &[] } else { NUMBERS }).map(|change| (first_view, change));
    let changes = of_queries.chain(DECLARATIONS.iter().map(|change| (0, change)));

    let mut random = SmallRng::seed_from_u64(seed);
    let possible = changes.filter(|(from, (old, _))| sql[*from..].contains(old));
    let Some((from, (old, new))) = possible.choose(&mut random) else { return };

    let start = from + sql[from..].match_indices(old).choose(&mut random).expect("an occurrence").0;
    sql.replace_range(start..start + old.len(), new);
}
