//! Rewrites `MATCH_RECOGNIZE`. The values that conditions and measures read from a match become items. For example,
//! `LAST(a.v, 1) + 1` becomes the item "second to last value of `v` among the rows of `a`", plus an expression over a
//! column that represents the item.

use super::call::nulls_are_least;
use super::pattern::{ITEM, MatchRecognizeClause, ParsedPatternItem, ParsedPatternVariable, ParsedTieBreak};
use super::rewriter::{QueryRewriter, visit};
use crate::functions::LIBRARY;
use crate::logical::pattern::PatternNavigation;
use crate::statement::tokens::{INPUT, WITHIN};
use crate::text::build::{arguments, call};
use crate::text::error::{PlannerError, near};
use crate::text::interval;
use crate::text::token::{span, unsupported};
use datafusion_sql::sqlparser::ast::{
    AfterMatchSkip, Expr, FunctionArg, FunctionArgExpr, FunctionArguments, Ident, MatchRecognizePattern,
    MatchRecognizeSymbol, ObjectNamePart, OrderByExpr, RepetitionQuantifier, RowsPerMatch, Spanned, TableFactor, Value,
    VisitorMut, visit_expressions_mut,
};
use ef_proto::plan::MatchSkipStrategy;
use std::ops::ControlFlow;

const PATTERNS: &str = "accepted: pattern variables one after the other, each with ?, *, +, {n}, {n,}, {n,m}, optionally followed \
 by ? (reluctant)";

/// Splits a MATCH_RECOGNIZE into its input table and its parsed clauses.
pub fn recognize(
    factor: TableFactor,
    rewriter: &mut QueryRewriter,
) -> Result<(TableFactor, MatchRecognizeClause), PlannerError> {
    let at = factor.span();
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
        return Err(PlannerError::new("MATCH_RECOGNIZE was expected", span(at)));
    };

    if let Some(RowsPerMatch::AllRows(_)) = rows_per_match {
        return Err(unsupported("ALL ROWS PER MATCH", at, "accepted: ONE ROW PER MATCH"));
    }

    let column = |expr: &Expr| match expr {
        Expr::Identifier(ident) => Ok(ident.clone()),
        Expr::CompoundIdentifier(parts) if parts.len() == 2 => Ok(parts[1].clone()),
        other => {
            let error = PlannerError::new(format!("`{other}` in MATCH_RECOGNIZE is not a column"), span(other.span()));
            Err(error.hint("accepted: PARTITION BY column, … ORDER BY ts; compute expressions in a subquery"))
        }
    };

    let partition_by = partition_by.iter().map(column).collect::<Result<_, _>>()?;
    let Some((by, ties)) = order_by.split_first().filter(|(by, _)| by.options.asc != Some(false)) else {
        let error = PlannerError::new("MATCH_RECOGNIZE needs ORDER BY with a time attribute, ascending", span(at));
        return Err(error.hint("accepted: ORDER BY ts, the column of a WATERMARK; other columns may follow"));
    };

    let order_by = column(&by.expr)?;
    let tie = |by: &OrderByExpr| {
        let mut by = by.clone();
        nulls_are_least(&mut by);
        let descending = by.options.asc == Some(false);
        Ok::<_, PlannerError>(ParsedTieBreak {
            column: column(&by.expr)?,
            descending,
            nulls_first: by.options.nulls_first != Some(false),
        })
    };

    let ties = ties.iter().map(tie).collect::<Result<_, _>>()?;
    let mut variables = Vec::new();
    sequence(&pattern, at, &mut variables)?;
    if let Some(ParsedPatternVariable { name, greedy: true, .. }) = variables.last() {
        let error =
            PlannerError::new(format!("the pattern ends with `{name}`, which has a greedy quantifier"), span(at));
        return Err(error.hint(format!(
            "accepted: `{name}` with ? after its quantifier (reluctant), or another variable after it"
        )));
    }

    if variables.iter().all(|variable| variable.least == 0) {
        let error = PlannerError::new(
            "every variable of the pattern may be left out, so the pattern could match zero rows",
            span(at),
        );
        return Err(error.hint("accepted: at least one variable that must match a row, as in PATTERN (a b?)"));
    }

    let position = |name: &Ident, variables: &[ParsedPatternVariable]| {
        let at = variables.iter().position(|variable| variable.name == name.value);
        at.ok_or_else(|| {
            let known = variables.iter().map(|variable| variable.name.as_str());
            PlannerError::new(format!("`{}` is not a variable of the pattern", name.value), span(name.span))
                .hint(near(&name.value, known))
        })
    };

    let (skip, skip_variable) = match &after_match_skip {
        Some(AfterMatchSkip::PastLastRow) => (MatchSkipStrategy::PastLast, None),
        None | Some(AfterMatchSkip::ToNextRow) => (MatchSkipStrategy::ToNext, None),
        Some(AfterMatchSkip::ToFirst(name)) => (MatchSkipStrategy::ToFirst, Some(position(name, &variables)?)),
        Some(AfterMatchSkip::ToLast(name)) => (MatchSkipStrategy::ToLast, Some(position(name, &variables)?)),
    };

    if skip_variable == Some(0) && (skip == MatchSkipStrategy::ToFirst || variables[0].most == Some(1)) {
        let error = PlannerError::new(
            "AFTER MATCH SKIP TO the first row of the match would find the same match endlessly",
            span(at),
        );
        return Err(error.hint("accepted: AFTER MATCH SKIP PAST LAST ROW, SKIP TO NEXT ROW, or a later variable"));
    }

    let names: Vec<String> = variables.iter().map(|variable| variable.name.clone()).collect();
    let mut reader = PatternItemCollector { variables: &names, order_by: &order_by, items: Vec::new(), is_unit: false };
    let mut within_ms = None;
    let mut table = *table;

    for definition in symbols {
        let mut condition = definition.definition;
        if let (INPUT, Expr::Subquery(subquery)) = (definition.symbol.value.as_str(), &condition) {
            table = TableFactor::Derived { lateral: false, subquery: subquery.clone(), alias: None, sample: None };
            continue;
        }

        if definition.symbol.value == WITHIN {
            let ms = interval::millis(&condition).ok().and_then(|ms| u64::try_from(ms).ok()).filter(|ms| *ms > 0);
            let wrong = || PlannerError::new(format!("WITHIN {condition}"), span(condition.span()));
            within_ms = Some(ms.ok_or_else(|| wrong().hint("accepted: WITHIN INTERVAL '10' SECOND"))?);
            continue;
        }

        let variable = position(&definition.symbol, &variables)?;
        visit(&mut condition, &mut reader)?;
        visit(&mut condition, rewriter)?;
        if variables[variable].condition.replace(condition).is_some() {
            let what = format!("variable `{}` is defined twice", definition.symbol.value);
            return Err(PlannerError::new(what, span(definition.symbol.span)));
        }
    }

    let mut made = Vec::new();
    for mut measure in measures {
        visit(&mut measure.expr, &mut reader)?;
        visit(&mut measure.expr, rewriter)?;
        made.push((measure.expr, measure.alias));
    }

    let mut items = reader.items;
    items.iter_mut().try_for_each(|item| visit(&mut item.expr, rewriter))?;
    let recognize = MatchRecognizeClause {
        partition_by,
        order_by,
        ties,
        variables,
        items,
        measures: made,
        skip,
        skip_variable,
        within_ms,
    };
    Ok((table, recognize))
}

type TokenSpan = datafusion_sql::sqlparser::tokenizer::Span;

fn sequence(
    pattern: &MatchRecognizePattern,
    at: TokenSpan,
    into: &mut Vec<ParsedPatternVariable>,
) -> Result<(), PlannerError> {
    use MatchRecognizePattern::{Alternation, Concat, Exclude, Group, Permute, Repetition, Symbol};
    let mut variable = |symbol: &MatchRecognizeSymbol, least: u32, most: Option<u32>, greedy: bool| {
        let MatchRecognizeSymbol::Named(name) = symbol else {
            return Err(unsupported(format!("`{symbol}` in a pattern"), at, PATTERNS));
        };

        if into.iter().any(|known| known.name == name.value) {
            let error =
                PlannerError::new(format!("variable `{}` occurs twice in a pattern", name.value), span(name.span));
            return Err(error.hint("accepted: a second variable with another name, with the same condition in DEFINE"));
        }

        if into.len() == usize::from(u8::MAX) {
            return Err(PlannerError::new("a pattern with more than 255 variables is not supported", span(name.span)));
        }

        // As in Flink, the pattern quantifiers `{n}` and `?` are not greedy.
        let greedy = greedy && most != Some(least) && (least, most) != (0, Some(1));
        into.push(ParsedPatternVariable { name: name.value.clone(), least, most, greedy, condition: None });
        Ok(())
    };

    match pattern {
        Symbol(symbol) => variable(symbol, 1, Some(1), false),
        Concat(parts) => parts.iter().try_for_each(|part| sequence(part, at, into)),
        Group(part) => sequence(part, at, into),
        Repetition(part, quantifier) => {
            let bounds = |quantifier: &RepetitionQuantifier| match quantifier {
                RepetitionQuantifier::ZeroOrMore => (0, None),
                RepetitionQuantifier::OneOrMore => (1, None),
                RepetitionQuantifier::AtMostOne => (0, Some(1)),
                RepetitionQuantifier::Exactly(n) => (*n, Some(*n)),
                RepetitionQuantifier::AtLeast(n) => (*n, None),
                RepetitionQuantifier::AtMost(n) => (0, Some(*n)),
                RepetitionQuantifier::Range(least, most) => (*least, Some(*most)),
            };

            let (symbol, (least, most), greedy) = match (part.as_ref(), quantifier) {
                (Symbol(symbol), quantifier) => (symbol, bounds(quantifier), true),
                // A reluctant quantifier such as `a+?` matches as few rows as possible.
                (Repetition(inner, quantifier), RepetitionQuantifier::AtMostOne)
                    if let Symbol(symbol) = inner.as_ref() =>
                {
                    if *quantifier == RepetitionQuantifier::AtMostOne {
                        return Err(unsupported(format!("`{symbol}??`"), at, PATTERNS));
                    }
                    (symbol, bounds(quantifier), false)
                }
                _ => return Err(unsupported("a quantifier after a group", at, PATTERNS)),
            };

            if most.is_some_and(|most| most == 0 || most < least) {
                return Err(PlannerError::new(
                    format!("`{symbol}{quantifier}` matches no row: its maximum is 0 or below its minimum"),
                    span(at),
                )
                .hint(PATTERNS));
            }
            variable(symbol, least, most, greedy)
        }
        Exclude(_) => Err(unsupported("{- … -} in a pattern", at, PATTERNS)),
        Permute(_) => Err(unsupported("PERMUTE in a pattern", at, PATTERNS)),
        Alternation(_) => Err(unsupported("| in a pattern", at, "accepted: one variable whose condition has an OR")),
    }
}

/// Collects the values, such as `LAST(a.v)`, that a DEFINE or MEASURES expression reads from the matched rows.
struct PatternItemCollector<'a> {
    variables: &'a [String],
    order_by: &'a Ident,
    items: Vec<ParsedPatternItem>,
    /// Whether the next identifier is the time unit of TIMESTAMPDIFF or TIMESTAMPADD rather than a column.
    is_unit: bool,
}

impl PatternItemCollector<'_> {
    /// Registers a value read from the matched rows, and returns the placeholder column that represents it.
    fn item(&mut self, variable: Option<usize>, read: PatternNavigation, expr: Expr) -> Expr {
        let at = expr.span();
        let is_it = |item: &ParsedPatternItem| (item.variable, item.read, &item.expr) == (variable, read, &expr);
        let number = self.items.iter().position(is_it).unwrap_or_else(|| {
            self.items.push(ParsedPatternItem { variable, read, expr });
            self.items.len() - 1
        });
        Expr::Identifier(Ident::with_span(at, format!("{ITEM}{number}")))
    }

    /// Strips the pattern variable from the column names in an expression and returns it. Only one variable is allowed.
    fn variable_of(&self, expr: &mut Expr) -> Result<Option<usize>, PlannerError> {
        let at = expr.span();
        // Rewrite `a.v` to `v` and record each column's variable; `None` for an unqualified column.
        let mut found = Vec::new();
        let _: ControlFlow<()> = visit_expressions_mut(expr, |expr| {
            match expr {
                Expr::Identifier(_) => found.push(None),
                Expr::CompoundIdentifier(parts) => {
                    let variable = self.variables.iter().position(|name| *name == parts[0].value);
                    found.push(variable);
                    if variable.is_some() {
                        parts.remove(0);
                        if let [column] = parts.as_slice() {
                            *expr = Expr::Identifier(column.clone());
                        }
                    }
                }
                _ => {}
            }
            ControlFlow::Continue(())
        });

        found.dedup();
        match found.as_slice() {
            [] => Ok(None),
            [one] => Ok(*one),
            _ => {
                let what = "a function over rows of several variables of a pattern";
                Err(unsupported(what, at, "accepted: columns of one variable, as in SUM(a.v * a.n)"))
            }
        }
    }

    fn replaced(&mut self, expr: &Expr) -> Result<Option<Expr>, PlannerError> {
        let at = expr.span();
        let function = match expr {
            Expr::Identifier(ident) if ident.value.starts_with(ITEM) => return Ok(None),
            Expr::Identifier(_) if std::mem::take(&mut self.is_unit) => return Ok(None),
            Expr::Identifier(_) | Expr::CompoundIdentifier(_) => {
                let mut column = expr.clone();
                let variable = self.variable_of(&mut column)?;
                return Ok(Some(self.item(variable, PatternNavigation::Last(0), column)));
            }
            Expr::Function(function) => function,
            _ => return Ok(None),
        };

        let name = function.name.to_string().to_uppercase();
        let args = arguments(function);
        self.is_unit = matches!(name.as_str(), "TIMESTAMPDIFF" | "TIMESTAMPADD");
        Ok(match name.as_str() {
            "FIRST" | "LAST" => {
                let usage = || {
                    let error = PlannerError::new(format!("wrong arguments of {name}"), span(at));
                    error.hint(format!("accepted: {name}(a.column [, 1])"))
                };

                let offset = match args.as_deref() {
                    Some([_]) => 0,
                    Some([_, Expr::Value(offset)]) => match &offset.value {
                        Value::Number(offset, _) => offset.parse().map_err(|_| usage())?,
                        _ => return Err(usage()),
                    },
                    _ => return Err(usage()),
                };

                let mut value = args.and_then(|args| args.into_iter().next()).ok_or_else(usage)?;
                let variable = self.variable_of(&mut value)?;
                let read =
                    if name == "FIRST" { PatternNavigation::First(offset) } else { PatternNavigation::Last(offset) };
                Some(self.item(variable, read, value))
            }
            "MATCH_ROWTIME" => {
                Some(self.item(None, PatternNavigation::Last(0), Expr::Identifier(self.order_by.clone())))
            }
            "MATCH_PROCTIME" => Some(call(Ident::with_span(at, "PROCTIME"), vec![])),
            "PREV" | "NEXT" | "CLASSIFIER" | "MATCH_NUMBER" => {
                return Err(unsupported(
                    name,
                    at,
                    "accepted: LAST(a.column, 1) for the previous row, FIRST, aggregates",
                ));
            }
            _ if LIBRARY.aggregates.contains_key(&name.to_lowercase()) => {
                let mut function = function.clone();
                // `COUNT(a.*)` counts the rows of the variable `a`.
                let mut all_of = None;
                if let FunctionArguments::List(list) = &mut function.args
                    && let [FunctionArg::Unnamed(star @ FunctionArgExpr::QualifiedWildcard(_))] =
                        list.args.as_mut_slice()
                    && let FunctionArgExpr::QualifiedWildcard(of) = &star
                    && let Some(ident) = of.0.first().and_then(ObjectNamePart::as_ident)
                {
                    all_of = self.variables.iter().position(|name| *name == ident.value);
                    *star = FunctionArgExpr::Wildcard;
                }

                let mut aggregate = Expr::Function(function);
                let variable = self.variable_of(&mut aggregate)?.or(all_of);
                Some(self.item(variable, PatternNavigation::Aggregate, aggregate))
            }
            _ => None,
        })
    }
}

impl VisitorMut for PatternItemCollector<'_> {
    type Break = Box<PlannerError>;

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<Self::Break> {
        match self.replaced(expr) {
            Ok(replacement) => {
                replacement.into_iter().for_each(|replacement| *expr = replacement);
                ControlFlow::Continue(())
            }
            Err(error) => ControlFlow::Break(Box::new(error)),
        }
    }
}
