//! The hint `SELECT /*+ STATE_TTL('o' = '1 d') */ … FROM orders AS o …`: how long the query's own join or aggregate
//! keeps the rows of an input.

use super::common_parsers::WithOptions;
use crate::text::error::{PlannerError, SqlSpan};
use ef_proto::connector::parse_duration_ms;
use std::collections::BTreeMap;

/// The name of the hint, and of the internal table function in which a later phase wraps the hinted input.
pub const STATE_TTL: &str = "STATE_TTL";

/// The STATE_TTL hints of a SQL file, by the line and column of their SELECT. A TTL of 0 ms means unlimited.
pub type StateTtlHints = BTreeMap<(u64, u64), Vec<StateTtlHint>>;

/// The state TTL that a STATE_TTL hint sets for one input of a query.
#[derive(Clone, Debug)]
pub struct StateTtlHint {
    /// The table name or alias that the hint refers to.
    pub input: String,
    pub ms: i64,
    /// The position of the hint.
    pub span: SqlSpan,
}

/// Parses the TTLs of one hint.
pub fn parse_ttl_hint(options: WithOptions, span: SqlSpan) -> Result<Vec<StateTtlHint>, PlannerError> {
    let mut hints = Vec::new();
    for (input, duration) in options.values {
        let Some(ms) = parse_duration_ms(&duration).and_then(|ms| i64::try_from(ms).ok()) else {
            let message = format!("the hint STATE_TTL: '{input}' = '{duration}' is not a duration");
            return Err(
                PlannerError::new(message, span).hint("accepted: '12 h', '1 d', or '0 s' to keep state for ever")
            );
        };
        hints.push(StateTtlHint { input, ms, span });
    }
    Ok(hints)
}
