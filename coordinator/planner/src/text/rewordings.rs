//! DataFusion's messages for typical mistakes, in SQL's terms and with a remedy.
//!
//! DataFusion reports these errors only as strings. `tests/quick/sql/mistakes.txt` notices if their wording changes.

use super::arrow_names::reword_arrow_names;
use super::error::{PlannerError, SqlSpan};

const COMPARISON: &str = "a comparison, as in n <> 0";
const ONE_KIND: &str = "values of one kind, such as numbers or timestamps; CAST the others";
const SAME_WIDTH: &str = "the same number of columns in each; CAST(NULL AS type) fills a missing one";

/// DataFusion's message with `{}` for each variable part, then the message and what is accepted, which number the parts.
const REWORDINGS: &[(&str, &str, &str)] = &[
    (
        "Column in {} must be in GROUP BY{}column \"{}\" must appear{}",
        "column `{2}` in {0} is neither grouped nor aggregated",
        "the column by its name in GROUP BY, or an aggregate such as MAX({2})",
    ),
    (
        "Aggregate functions are not allowed in the WHERE{}",
        "aggregate functions are not allowed in WHERE",
        "HAVING after the GROUP BY, as in HAVING COUNT(*) > 1",
    ),
    (
        "Aggregate function calls cannot be nested{}",
        "aggregate function calls cannot be nested",
        "a subquery that computes the inner aggregate",
    ),
    ("HAVING clause references{}", "HAVING needs a GROUP BY or an aggregate", "WHERE for a condition on single rows"),
    (
        "QUALIFY clause requires{}",
        "QUALIFY needs a function with OVER",
        "QUALIFY ROW_NUMBER() OVER (PARTITION BY k ORDER BY ts) = 1, or WHERE for other conditions",
    ),
    (
        "Order by column out of bounds, specified: {}, max: {}",
        "ORDER BY {0} is not the position of a selected column",
        "a column name, or a position from 1 to {1}",
    ),
    (
        "Order by index starts at 1{}",
        "ORDER BY 0 is not the position of a selected column",
        "a column name, or a position from 1",
    ),
    (
        "For SELECT DISTINCT, ORDER BY expressions {} must appear{}",
        "ORDER BY reads `{0}`, which SELECT DISTINCT does not select",
        "an order by selected columns",
    ),
    (
        "Cannot create filter with non-boolean predicate {} returning {}",
        "the condition of WHERE, HAVING or QUALIFY is {1}, not BOOLEAN",
        COMPARISON,
    ),
    (
        "Join condition must be boolean type, but got {}",
        "the condition of the join is {0}, not BOOLEAN",
        "a comparison, as in ON a.id = b.id",
    ),
    (
        "Cannot infer common argument type for logical boolean operation {}",
        "AND and OR take conditions, found {0}",
        "a whole comparison on each side, as in n = 1 OR n = 2",
    ),
    ("Unary operator 'NOT' requires a boolean expression, got {}", "NOT takes a condition, found {0}", COMPARISON),
    (
        "Cannot infer common argument type for comparison operation {} IS DISTINCT FROM Boolean",
        "{0} cannot be compared with TRUE or FALSE",
        COMPARISON,
    ),
    ("Cannot automatically convert {} to Boolean", "a condition, as in CASE WHEN, is {0}, not BOOLEAN", COMPARISON),
    (
        "Unary operator '{}' only supports{}",
        "the sign `{0}` takes a number or an interval",
        "CAST(… AS DOUBLE) for a string",
    ),
    (
        "Cannot cast string '{}' to value of Date32 type",
        "'{0}' is not a DATE",
        "'2026-03-14', or TO_DATE('14.03.2026', 'dd.MM.yyyy')",
    ),
    (
        "Cannot cast string '{}' to value of {} type",
        "'{0}' is not a value of type {1}",
        "a value of that type, or CAST(… AS STRING) to compare strings",
    ),
    (
        "{}Error parsing timestamp from '{}': {}",
        "'{1}' is not a TIMESTAMP",
        "'2026-03-14 07:00:00', or TO_TIMESTAMP('14.03.2026 07:00', 'dd.MM.yyyy HH:mm')",
    ),
    ("Can not find compatible types to compare {} with [{}]", "IN cannot compare {0} with ({1})", ONE_KIND),
    ("expr type {} can't cast to {} in InSubquery", "IN cannot compare {0} with a subquery of {1}", ONE_KIND),
    ("Failed to coerce types {} in BETWEEN expression", "BETWEEN cannot compare {0}", ONE_KIND),
    ("Failed to coerce case ({}) and when ({}) to common{}", "CASE cannot compare {0} with {1}", ONE_KIND),
    (
        "Failed to coerce then ({}) and else ({}) to common{}",
        "the results of CASE or IF have no common type: {0}, {1}",
        ONE_KIND,
    ),
    ("Failed to coerce then ({}) to common{}", "the results of CASE have no common type: {0}", ONE_KIND),
    ("Fail to find the coerced type{}", "the arguments of COALESCE or IFNULL have no common type", ONE_KIND),
    (
        "Incompatible inputs for Union: Previous inputs were of type {}, but got incompatible type {} on column '{}'",
        "column `{2}` of the UNION is {1}, but {0} in the query before it",
        ONE_KIND,
    ),
    (
        "Inconsistent data type across values list{}Was {} but found {}",
        "a column of VALUES has both {1} and {2}",
        ONE_KIND,
    ),
    (
        "Inconsistent data length across values list: got {} values{}expected {}",
        "the rows of VALUES have different lengths: {2} and {0}",
        SAME_WIDTH,
    ),
    (
        "{} queries have different number of columns{}",
        "the queries of {0} have different numbers of columns",
        SAME_WIDTH,
    ),
    (
        "Too many columns! The subquery{}",
        "the subquery selects more than one column",
        "one column, or EXISTS with a condition for each column",
    ),
    (
        "Source table contains {} columns but only {} names{}",
        "the table has {0} columns, but its alias names {1}",
        "one name for each column",
    ),
    (
        "Invalid qualifier {}",
        "`{0}.*` names no table of the FROM clause",
        "the table's alias if it has one, or else its name",
    ),
    ("SELECT * with no tables{}", "SELECT * needs a table", "SELECT * FROM t"),
    ("WITH query name \"{}\" specified more{}", "WITH defines `{0}` twice", "another name for one of the two"),
    (
        "Cannot access field at argument{}type {} is not Struct{}",
        "a value of type {1} has no fields",
        "a column of type ROW<…>, or JSON_VALUE(json, '$.key') for a string",
    ),
    (
        "Cannot coerce arithmetic expression {} to valid types",
        "{0} cannot be computed",
        "numbers; items[1] takes one from an ARRAY, and column.field from a ROW",
    ),
    ("Expected {} to be an integer or null, but got {}", "{0} takes an integer, found {1}", "{0} 10"),
];

/// None if the message is not one of the known ones.
pub fn reword_known_mistake(text: &str) -> Option<PlannerError> {
    REWORDINGS.iter().find_map(|(pattern, message, accepted)| {
        let parts = match_pattern(pattern, text.trim_end_matches('.'))?;
        let message = reword_arrow_names(&fill_template(message, &parts));
        let hint = format!("accepted: {}", fill_template(accepted, &parts));
        Some(PlannerError::new(message, SqlSpan::UNKNOWN).hint(hint))
    })
}

/// Returns what `text` has in place of each `{}` of the pattern.
fn match_pattern<'a>(pattern: &str, text: &'a str) -> Option<Vec<&'a str>> {
    let (start, suffix) = pattern.rsplit_once("{}")?;
    let mut literals = start.split("{}");
    let mut rest = text.strip_prefix(literals.next()?)?.strip_suffix(suffix)?;

    let mut parts = Vec::new();
    for literal in literals {
        let (part, after) = rest.split_once(literal)?;
        parts.push(part);
        rest = after;
    }
    parts.push(rest);
    Some(parts)
}

fn fill_template(template: &str, parts: &[&str]) -> String {
    template.split(['{', '}']).map(|piece| piece.parse::<usize>().map_or(piece, |index| parts[index])).collect()
}
