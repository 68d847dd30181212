//! Checks a `MATCH_RECOGNIZE` clause, and converts its syntax tree to a [`MatchRecognizeClause`].
//!
//! Each value that DEFINE or MEASURES reads from the matched rows is extracted as an item, and replaced by a
//! placeholder column. For example, `LAST(a.v, 1) + 1` becomes `item_0 + 1`, which DataFusion can plan.

use super::call::sort_nulls_lowest_by_default;
use super::pattern::{MatchRecognizeClause, ParsedPatternVariable, ParsedTieBreak};
use super::pattern_items::PatternItemCollector;
use super::rewriter::{QueryRewriter, try_visit};
use crate::statement::tokens::{INPUT, WITHIN};
use crate::text::error::{PlannerError, suggest_similar_name};
use crate::text::interval;
use crate::text::token::{to_sql_span, unsupported};
use datafusion_sql::sqlparser::ast::{
    AfterMatchSkip, Expr, Ident, MatchRecognizePattern, MatchRecognizeSymbol, OrderByExpr, RepetitionQuantifier,
    RowsPerMatch, Spanned, TableFactor,
};
use datafusion_sql::sqlparser::tokenizer::Span as TokenSpan;
use ef_proto::plan::MatchSkipStrategy;

const PATTERNS: &str = "accepted: pattern variables one after the other, each with ?, *, +, {n}, {n,}, {n,m}, \
                        optionally followed by ? (reluctant)";

/// Splits a MATCH_RECOGNIZE into its input table and its parsed clauses.
pub fn parse_match_recognize(
    factor: TableFactor,
    rewriter: &mut QueryRewriter,
) -> Result<(TableFactor, MatchRecognizeClause), PlannerError> {
    let span = factor.span();
    let TableFactor::MatchRecognize {
        table,
        partition_by,
        order_by,
        measures,
        rows_per_match,
        after_match_skip,
        pattern,
        symbols,
        alias: _,
    } = factor
    else {
        return Err(PlannerError::new("MATCH_RECOGNIZE was expected", to_sql_span(span)));
    };

    if let Some(RowsPerMatch::AllRows(_)) = rows_per_match {
        return Err(unsupported("ALL ROWS PER MATCH", span, "accepted: ONE ROW PER MATCH"));
    }

    let partition_by = partition_by.iter().map(expect_column_name).collect::<Result<_, _>>()?;
    let (order_by, ties) = parse_order_by(&order_by, span)?;

    let mut variables = Vec::new();
    collect_pattern_variables(&pattern, span, &mut variables)?;
    check_quantifiers(&variables, span)?;
    let (skip, skip_variable) = resolve_skip_strategy(after_match_skip.as_ref(), &variables, span)?;

    let names: Vec<String> = variables.iter().map(|variable| variable.name.clone()).collect();
    let mut collector =
        PatternItemCollector { variables: &names, order_by: &order_by, items: Vec::new(), expects_time_unit: false };
    let mut within_ms = None;
    let mut table = *table;

    // Besides the user's conditions, DEFINE may have two synthetic entries. They were added before parsing, to carry
    // the input subquery (`INPUT`) and the WITHIN clause through sqlparser.
    for definition in symbols {
        let mut condition = definition.definition;
        if let (INPUT, Expr::Subquery(subquery)) = (definition.symbol.value.as_str(), &condition) {
            table = TableFactor::Derived { lateral: false, subquery: subquery.clone(), alias: None, sample: None };
            continue;
        }

        if definition.symbol.value == WITHIN {
            within_ms = Some(parse_within_ms(&condition)?);
            continue;
        }

        let variable = find_variable_index(&definition.symbol, &variables)?;
        try_visit(&mut condition, &mut collector)?;
        try_visit(&mut condition, rewriter)?;
        if variables[variable].condition.replace(condition).is_some() {
            let message = format!("variable `{}` is defined twice", definition.symbol.value);
            return Err(PlannerError::new(message, to_sql_span(definition.symbol.span)));
        }
    }

    let mut parsed_measures = Vec::new();
    for mut measure in measures {
        try_visit(&mut measure.expr, &mut collector)?;
        try_visit(&mut measure.expr, rewriter)?;
        parsed_measures.push((measure.expr, measure.alias));
    }

    let mut items = collector.items;
    items.iter_mut().try_for_each(|item| try_visit(&mut item.expr, rewriter))?;
    let clause = MatchRecognizeClause {
        partition_by,
        order_by,
        ties,
        variables,
        items,
        measures: parsed_measures,
        skip,
        skip_variable,
        within_ms,
    };
    Ok((table, clause))
}

/// Splits ORDER BY into the time column and the keys that order rows of equal time.
fn parse_order_by(order_by: &[OrderByExpr], span: TokenSpan) -> Result<(Ident, Vec<ParsedTieBreak>), PlannerError> {
    let Some((time_key, ties)) = order_by.split_first().filter(|(time_key, _)| time_key.options.asc != Some(false))
    else {
        let error =
            PlannerError::new("MATCH_RECOGNIZE needs ORDER BY with a time attribute, ascending", to_sql_span(span));
        return Err(error.hint("accepted: ORDER BY ts, the column of a WATERMARK; other columns may follow"));
    };

    let time_column = expect_column_name(&time_key.expr)?;
    let ties = ties.iter().map(parse_tie_break).collect::<Result<_, _>>()?;
    Ok((time_column, ties))
}

fn expect_column_name(expr: &Expr) -> Result<Ident, PlannerError> {
    match expr {
        Expr::Identifier(ident) => Ok(ident.clone()),
        Expr::CompoundIdentifier(parts) if parts.len() == 2 => Ok(parts[1].clone()),
        other => {
            let error =
                PlannerError::new(format!("`{other}` in MATCH_RECOGNIZE is not a column"), to_sql_span(other.span()));
            Err(error.hint("accepted: PARTITION BY column, … ORDER BY ts; compute expressions in a subquery"))
        }
    }
}

fn parse_tie_break(sort_key: &OrderByExpr) -> Result<ParsedTieBreak, PlannerError> {
    let mut sort_key = sort_key.clone();
    sort_nulls_lowest_by_default(&mut sort_key);
    Ok(ParsedTieBreak {
        column: expect_column_name(&sort_key.expr)?,
        descending: sort_key.options.asc == Some(false),
        nulls_first: sort_key.options.nulls_first != Some(false),
    })
}

fn parse_within_ms(length: &Expr) -> Result<u64, PlannerError> {
    match interval::parse_interval_millis(length) {
        Ok(ms) if ms > 0 => Ok(ms as u64),
        _ => Err(PlannerError::new(format!("WITHIN {length}"), to_sql_span(length.span()))
            .hint("accepted: WITHIN INTERVAL '10' SECOND")),
    }
}

/// Rejects a pattern that ends greedily, or that could match zero rows.
fn check_quantifiers(variables: &[ParsedPatternVariable], span: TokenSpan) -> Result<(), PlannerError> {
    if let Some(ParsedPatternVariable { name, greedy: true, .. }) = variables.last() {
        let message = format!("the pattern ends with `{name}`, which has a greedy quantifier");
        let hint = format!("accepted: `{name}` with ? after its quantifier (reluctant), or another variable after it");
        return Err(PlannerError::new(message, to_sql_span(span)).hint(hint));
    }

    if variables.iter().all(|variable| variable.min_rows == 0) {
        let message = "every variable of the pattern may be left out, so the pattern could match zero rows";
        let hint = "accepted: at least one variable that must match a row, as in PATTERN (a? b)";
        return Err(PlannerError::new(message, to_sql_span(span)).hint(hint));
    }
    Ok(())
}

/// The strategy of AFTER MATCH SKIP, and the index of the variable that it names.
fn resolve_skip_strategy(
    clause: Option<&AfterMatchSkip>,
    variables: &[ParsedPatternVariable],
    span: TokenSpan,
) -> Result<(MatchSkipStrategy, Option<usize>), PlannerError> {
    let (strategy, variable) = match clause {
        Some(AfterMatchSkip::PastLastRow) => (MatchSkipStrategy::PastLast, None),
        None | Some(AfterMatchSkip::ToNextRow) => (MatchSkipStrategy::ToNext, None),
        Some(AfterMatchSkip::ToFirst(name)) => {
            (MatchSkipStrategy::ToFirst, Some(find_variable_index(name, variables)?))
        }
        Some(AfterMatchSkip::ToLast(name)) => (MatchSkipStrategy::ToLast, Some(find_variable_index(name, variables)?)),
    };

    let names_first_variable = variable == Some(0);
    let skips_to_first_row =
        names_first_variable && (strategy == MatchSkipStrategy::ToFirst || variables[0].max_rows == Some(1));
    if skips_to_first_row {
        let message = "AFTER MATCH SKIP TO the first row of the match would find the same match endlessly";
        let hint = "accepted: AFTER MATCH SKIP PAST LAST ROW, SKIP TO NEXT ROW, or a later variable";
        return Err(PlannerError::new(message, to_sql_span(span)).hint(hint));
    }
    Ok((strategy, variable))
}

fn find_variable_index(name: &Ident, variables: &[ParsedPatternVariable]) -> Result<usize, PlannerError> {
    variables.iter().position(|variable| variable.name == name.value).ok_or_else(|| {
        let known = variables.iter().map(|variable| variable.name.as_str());
        PlannerError::new(format!("`{}` is not a variable of the pattern", name.value), to_sql_span(name.span))
            .hint(suggest_similar_name(&name.value, known))
    })
}

fn collect_pattern_variables(
    pattern: &MatchRecognizePattern,
    span: TokenSpan,
    variables: &mut Vec<ParsedPatternVariable>,
) -> Result<(), PlannerError> {
    use MatchRecognizePattern::{Alternation, Concat, Exclude, Group, Permute, Repetition, Symbol};
    match pattern {
        Symbol(symbol) => {
            // Without a quantifier, a variable matches exactly one row.
            add_variable(symbol, Quantifier { min_rows: 1, max_rows: Some(1), greedy: false }, span, variables)
        }
        Concat(parts) => parts.iter().try_for_each(|part| collect_pattern_variables(part, span, variables)),
        Group(part) => collect_pattern_variables(part, span, variables),
        Repetition(part, quantifier) => add_quantified_variable(part, quantifier, span, variables),
        Exclude(_) => Err(unsupported("{- … -} in a pattern", span, PATTERNS)),
        Permute(_) => Err(unsupported("PERMUTE in a pattern", span, PATTERNS)),
        Alternation(_) => Err(unsupported("| in a pattern", span, "accepted: one variable whose condition has an OR")),
    }
}

fn add_quantified_variable(
    part: &MatchRecognizePattern,
    quantifier: &RepetitionQuantifier,
    span: TokenSpan,
    variables: &mut Vec<ParsedPatternVariable>,
) -> Result<(), PlannerError> {
    use MatchRecognizePattern::{Repetition, Symbol};
    let (symbol, (min_rows, max_rows), greedy) = match (part, quantifier) {
        (Symbol(symbol), quantifier) => (symbol, repetition_bounds(quantifier), true),
        // sqlparser reads `a+?`, which matches as few rows as possible, as `?` applied to `a+`.
        (Repetition(inner, quantifier), RepetitionQuantifier::AtMostOne) if let Symbol(symbol) = inner.as_ref() => {
            if *quantifier == RepetitionQuantifier::AtMostOne {
                return Err(unsupported(format!("`{symbol}??`"), span, PATTERNS));
            }
            (symbol, repetition_bounds(quantifier), false)
        }
        _ => return Err(unsupported("a quantifier after a group", span, PATTERNS)),
    };

    if max_rows.is_some_and(|max_rows| max_rows == 0 || max_rows < min_rows) {
        let message = format!("`{symbol}{quantifier}` matches no row: its maximum is 0 or below its minimum");
        return Err(PlannerError::new(message, to_sql_span(span)).hint(PATTERNS));
    }
    add_variable(symbol, Quantifier { min_rows, max_rows, greedy }, span, variables)
}

/// How many rows a pattern variable matches, and whether it prefers as many as possible.
struct Quantifier {
    min_rows: u32,
    max_rows: Option<u32>,
    greedy: bool,
}

fn add_variable(
    symbol: &MatchRecognizeSymbol,
    quantifier: Quantifier,
    span: TokenSpan,
    variables: &mut Vec<ParsedPatternVariable>,
) -> Result<(), PlannerError> {
    let MatchRecognizeSymbol::Named(name) = symbol else {
        return Err(unsupported(format!("`{symbol}` in a pattern"), span, PATTERNS));
    };

    if variables.iter().any(|known| known.name == name.value) {
        let error =
            PlannerError::new(format!("variable `{}` occurs twice in a pattern", name.value), to_sql_span(name.span));
        return Err(error.hint("accepted: a second variable with another name, with the same condition in DEFINE"));
    }
    if variables.len() == usize::from(u8::MAX) {
        let message = "a pattern with more than 255 variables is not supported";
        return Err(PlannerError::new(message, to_sql_span(name.span)));
    }

    // As in Flink, the pattern quantifiers `{n}` and `?` are not greedy.
    let Quantifier { min_rows, max_rows, greedy } = quantifier;
    let has_fixed_count = max_rows == Some(min_rows);
    let is_optional_row = min_rows == 0 && max_rows == Some(1);
    let greedy = greedy && !has_fixed_count && !is_optional_row;
    variables.push(ParsedPatternVariable { name: name.value.clone(), min_rows, max_rows, greedy, condition: None });
    Ok(())
}

/// The minimum and maximum number of rows that a quantifier matches.
fn repetition_bounds(quantifier: &RepetitionQuantifier) -> (u32, Option<u32>) {
    match quantifier {
        RepetitionQuantifier::ZeroOrMore => (0, None),
        RepetitionQuantifier::OneOrMore => (1, None),
        RepetitionQuantifier::AtMostOne => (0, Some(1)),
        RepetitionQuantifier::Exactly(count) => (*count, Some(*count)),
        RepetitionQuantifier::AtLeast(min) => (*min, None),
        RepetitionQuantifier::AtMost(max) => (0, Some(*max)),
        RepetitionQuantifier::Range(min, max) => (*min, Some(*max)),
    }
}
