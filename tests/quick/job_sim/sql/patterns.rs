//! Writes the SELECTs with `MATCH_RECOGNIZE`.

use crate::query::{Condition, Pattern, Skip, Step, Variable};

const NAMES: [&str; 3] = ["a", "b", "c"];

/// The columns that the other notation of conditions reads. They are `v` as values of other types.
pub const OTHER_TYPES: &str = "CAST(v AS FLOAT) AS single, CAST(v AS DECIMAL(20, 2)) AS exact, MOD(v, 2) = 1 AS is_odd, \
     LPAD(CAST(v AS STRING), 40, '0') AS digits";

pub fn write_select(step: Step, input: &str, has_other_notation: bool) -> String {
    match step {
        Step::Climb => format!(
            "SELECT id, k, v, x, ts FROM {input} MATCH_RECOGNIZE (PARTITION BY k ORDER BY ts \
                 MEASURES high.id AS id, COUNT(mid.v) AS v, low.x AS x, MATCH_ROWTIME() AS ts AFTER MATCH SKIP TO NEXT ROW \
                 PATTERN (low mid* high) WITHIN INTERVAL '6' SECOND \
                 DEFINE low AS low.v < 3, mid AS mid.v IN (3, 4), high AS high.v > 4)"
        ),
        Step::Pattern => format!(
            "SELECT id, k, v, x, ts FROM {input} MATCH_RECOGNIZE (PARTITION BY k ORDER BY ts \
                 MEASURES high.id AS id, low.v AS v, high.x AS x, MATCH_ROWTIME() AS ts AFTER MATCH SKIP PAST LAST ROW \
                 PATTERN (low high) DEFINE high AS high.v > low.v)"
        ),
        Step::Streak => format!(
            "SELECT id, k, v, x, ts FROM {input} MATCH_RECOGNIZE (PARTITION BY k ORDER BY ts \
                 MEASURES low.id AS id, SUM(high.v) AS v, FIRST(high.x) AS x, MATCH_ROWTIME() AS ts \
                 AFTER MATCH SKIP PAST LAST ROW PATTERN (high{{2,}} low) DEFINE high AS high.v >= 3, low AS low.v < 3)"
        ),
        Step::Echo => format!(
            "SELECT id, k, v, x, ts FROM {input} MATCH_RECOGNIZE (PARTITION BY k ORDER BY ts \
                 MEASURES echo.id AS id, COUNT(gap.id) AS v, head.x AS x, MATCH_ROWTIME() AS ts \
                 AFTER MATCH SKIP PAST LAST ROW PATTERN (head gap{{,3}}? echo) WITHIN INTERVAL '6' SECOND \
                 DEFINE echo AS MOD(echo.v, 4) = MOD(head.v, 4))"
        ),
        Step::Match(pattern) => write_pattern(pattern, input, has_other_notation),
        Step::ArrivalMatch(pattern) => write_pattern(pattern, input, has_other_notation)
            .replace("ORDER BY ts", "ORDER BY arrived")
            .replace("MATCH_ROWTIME()", "LAST(ts)"),
        other => unreachable!("{other:?} is no pattern"),
    }
}

fn write_pattern(
    Pattern { variables, skip, has_time_limit }: Pattern,
    input: &str,
    has_other_notation: bool,
) -> String {
    let skip = match skip {
        Skip::PastLastRow => "PAST LAST ROW",
        Skip::ToNextRow => "TO NEXT ROW",
        Skip::ToFirst => "TO FIRST b",
        Skip::ToLast => "TO LAST b",
    };
    let within = if has_time_limit { " WITHIN INTERVAL '6' SECOND" } else { "" };
    let sequence: Vec<String> = variables.iter().zip(NAMES).map(|(variable, name)| quantify(variable, name)).collect();
    let write_condition = if has_other_notation { write_condition_otherwise } else { write_condition };
    let define =
        |(variable, name): (&Variable, &str)| format!("{name} AS {}", write_condition(variable.condition, name));
    let definitions: Vec<String> = variables.iter().zip(NAMES).map(define).collect();

    format!(
        "SELECT id, k, v, x, ts FROM {input} MATCH_RECOGNIZE (PARTITION BY k ORDER BY ts \
         MEASURES FIRST(id) AS id, COUNT(a.id) + 3 * COUNT(b.id) + COUNT(c.id) AS v, \
         CAST(COALESCE(SUM(b.v), 0) + 10 * COALESCE(LAST(b.v, 1), 0) + 100 * COALESCE(FIRST(c.v), 0) AS DOUBLE) AS x, \
         MATCH_ROWTIME() AS ts AFTER MATCH SKIP {skip} PATTERN ({}){within} DEFINE {})",
        sequence.join(" "),
        definitions.join(", ")
    )
}

fn quantify(&Variable { least, most, is_greedy, .. }: &Variable, name: &str) -> String {
    let reluctance = if is_greedy { "" } else { "?" };
    match most {
        Some(most) if most == least => format!("{name}{{{least}}}"),
        Some(most) => format!("{name}{{{least},{most}}}{reluctance}"),
        None => format!("{name}{{{least},}}{reluctance}"),
    }
}

fn write_condition(condition: Condition, name: &str) -> String {
    match condition {
        Condition::Any => "TRUE".into(),
        Condition::Above(limit) => format!("{name}.v > {limit}"),
        Condition::Below(limit) => format!("{name}.v < {limit}"),
        Condition::Rises => format!("NOT {name}.v < a.v"),
        Condition::StaysNear => format!("ABS({name}.v - FIRST(a.v)) * 2 <= 5e0"),
        Condition::HasParity => format!("MOD({name}.v + a.v, 2) = 0"),
        Condition::Changes => format!("LAST({name}.v, 1) IS NULL OR {name}.v <> LAST({name}.v, 1)"),
        Condition::SumBelow(limit) => format!("SUM({name}.v) < {limit}"),
        Condition::WithinSum => format!("{name}.v <= SUM(a.v)"),
        Condition::WithinRange => format!("{name}.v BETWEEN MIN(a.v) - COUNT(a.v) AND MAX(a.v) + COUNT(a.v)"),
        Condition::IsSoon => format!("{name}.v IS NOT NULL AND {name}.ts <= FIRST(a.ts) + INTERVAL '3' SECOND"),
    }
}

fn write_condition_otherwise(condition: Condition, name: &str) -> String {
    match condition {
        Condition::Any => format!("({name}.exact < FIRST(a.exact) AND {name}.single > FIRST(a.single)) IS NOT TRUE"),
        Condition::Above(limit) => format!("{name}.exact > {limit}.5"),
        Condition::Below(limit) => format!("-{name}.single > -{limit}"),
        Condition::Rises => format!("{name}.digits >= a.digits"),
        Condition::StaysNear => format!("ABS(CAST({name}.v AS DOUBLE) - FIRST(a.v)) / 2e0 + 1e0 <= 2e0"),
        Condition::HasParity => format!("{name}.is_odd = a.is_odd"),
        Condition::Changes => {
            format!("({name}.exact <> LAST({name}.exact, 1)) IS TRUE OR (LAST({name}.is_odd, 1) IS NULL) IS NOT FALSE")
        }
        Condition::SumBelow(limit) => format!("SUM({name}.exact) < {limit}"),
        Condition::WithinSum => format!("{name}.v < AVG(CAST(a.v AS DOUBLE)) * COUNT(a.v) + 5e-1"),
        Condition::WithinRange => {
            format!("{name}.exact >= MIN(a.exact) - COUNT(a.v) AND {name}.single <= MAX(a.single) + COUNT(a.v)")
        }
        Condition::IsSoon => format!("-{name}.v <= 0 AND {name}.ts - INTERVAL '3' SECOND <= FIRST(a.ts)"),
    }
}
