//! Tests MATCH_RECOGNIZE: how it is planned, and what is rejected.

use super::{planned, refused};
use ef_proto::plan::{Match, OperatorKind};

const TABLE: &str = "CREATE TABLE s (k STRING, v INT, w STRING, ts TIMESTAMP(3), WATERMARK FOR ts AS ts) \
    WITH ('connector' = 'filesystem', 'path' = 'in', 'format' = 'json');";

fn pattern(before: &str, parts: &str) -> Match {
    let plan = planned(&format!("{TABLE}{before} SELECT * FROM s MATCH_RECOGNIZE (PARTITION BY k {parts});"), 1);
    let kind = plan.operators.into_iter().find_map(|operator| match operator.kind {
        OperatorKind::Match(pattern) => Some(pattern),
        _ => None,
    });
    kind.expect("a pattern")
}

#[test]
fn state_ttl_does_not_apply_to_patterns() {
    let of = pattern(
        "SET 'table.exec.state.ttl' = '1 s';",
        "ORDER BY ts MEASURES a.v AS v PATTERN (a b) DEFINE a AS a.v > 1",
    );
    assert_eq!(of.ttl_ms, None);
}

#[test]
fn other_columns_behind_the_time_sort_rows_of_equal_times() {
    let of = pattern("", "ORDER BY ts, v DESC, w MEASURES a.v AS x PATTERN (a b) DEFINE a AS a.v > 1");
    let ties: Vec<(bool, bool)> = of.ties.iter().map(|order| (order.descending, order.nulls_first)).collect();
    assert_eq!(ties, [(true, false), (false, true)]);
    assert_ne!(of.ties[0].column, of.ties[1].column);
    assert!(pattern("", "ORDER BY ts MEASURES a.v AS x PATTERN (a b) DEFINE a AS a.v > 1").ties.is_empty());
    let by_time = format!(
        "{TABLE}\nSELECT * FROM s MATCH_RECOGNIZE (ORDER BY ts DESC, v MEASURES a.v AS x PATTERN (a b) DEFINE a AS a.v > 1);"
    );
    assert!(refused(&by_time).to_string().contains("ORDER BY with a time attribute, ascending"));
}

#[test]
fn a_pattern_that_needs_no_row_is_refused() {
    for of in ["a?", "a? b?", "a* b*?", "a{0,3} b?"] {
        let sql = format!(
            "{TABLE}\nSELECT * FROM s MATCH_RECOGNIZE (ORDER BY ts MEASURES a.v AS v PATTERN ({of}) DEFINE a AS a.v > 1);"
        );
        let error = refused(&sql).to_string();
        assert!(error.contains("may be left out") && error.contains("PATTERN (a? b)"), "{of}: {error}");
    }
}
