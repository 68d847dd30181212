//! The parsed clauses of a MATCH_RECOGNIZE.

use crate::logical::pattern::PatternNavigation;
use datafusion_sql::sqlparser::ast::{Expr, Ident};
use ef_proto::plan::MatchSkipStrategy;

/// The name prefix of the placeholder columns for values that MATCH_RECOGNIZE reads from a match, such as `LAST(a.v)`.
/// A number follows it.
pub const ITEM: &str = "__ef_item_";

/// The parsed clauses of a MATCH_RECOGNIZE, without its input table.
#[derive(Clone, Debug)]
pub struct MatchRecognizeClause {
    pub partition_by: Vec<Ident>,
    pub order_by: Ident,
    /// Further ORDER BY columns, which order rows with equal times.
    pub ties: Vec<ParsedTieBreak>,
    pub variables: Vec<ParsedPatternVariable>,
    pub items: Vec<ParsedPatternItem>,
    /// The expression and the output name of each measure.
    pub measures: Vec<(Expr, Ident)>,
    pub skip: MatchSkipStrategy,
    /// The index of the variable that AFTER MATCH SKIP TO FIRST or TO LAST names.
    pub skip_variable: Option<usize>,
    pub within_ms: Option<u64>,
}

/// A parsed ORDER BY column of MATCH_RECOGNIZE that orders rows with equal times.
#[derive(Clone, Debug)]
pub struct ParsedTieBreak {
    pub column: Ident,
    pub descending: bool,
    pub nulls_first: bool,
}

/// A variable of a MATCH_RECOGNIZE pattern, with its quantifier and its parsed DEFINE condition.
#[derive(Clone, Debug)]
pub struct ParsedPatternVariable {
    pub name: String,
    pub min_rows: u32,
    pub max_rows: Option<u32>,
    pub greedy: bool,
    /// The DEFINE condition, as an expression over the pattern items (the values read from matched rows).
    pub condition: Option<Expr>,
}

/// A value that MATCH_RECOGNIZE reads from the matched rows, such as `LAST(a.v, 1)`.
#[derive(Clone, Debug)]
pub struct ParsedPatternItem {
    /// The index of the pattern variable whose rows are read. None: all rows of the match.
    pub variable: Option<usize>,
    pub navigation: PatternNavigation,
    /// The value to read from the matched rows: an expression over the table's columns, or an aggregate call.
    pub expr: Expr,
}
