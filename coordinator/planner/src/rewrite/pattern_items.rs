//! Replaces the values that MATCH_RECOGNIZE reads from the matched rows, such as `LAST(a.v)`, by placeholder columns.
//!
//! Such a value is called an item. `a.v > LAST(a.v, 1)` becomes `item_0 > item_1`, which DataFusion can plan.

use super::pattern::{ITEM, ParsedPatternItem};
use crate::functions::LIBRARY;
use crate::logical::pattern::PatternNavigation;
use crate::text::build::{build_call, unnamed_arguments};
use crate::text::error::PlannerError;
use crate::text::token::{to_sql_span, unsupported};
use crate::text::walk::visit_expressions_mut;
use datafusion_sql::sqlparser::ast::{
    Expr, FunctionArg, FunctionArgExpr, FunctionArguments, Ident, ObjectNamePart, Spanned, Value, VisitorMut,
};
use std::ops::ControlFlow;

/// Parses the arguments of FIRST or LAST.
fn parse_value_and_offset(args: &[Expr]) -> Option<(Expr, u64)> {
    match args {
        [value] => Some((value.clone(), 0)),
        [value, Expr::Value(offset)] if let Value::Number(offset, _) = &offset.value => {
            Some((value.clone(), offset.parse().ok()?))
        }
        _ => None,
    }
}

/// Collects the values, such as `LAST(a.v)`, that a DEFINE or MEASURES expression reads from the matched rows.
pub(super) struct PatternItemCollector<'a> {
    pub variables: &'a [String],
    pub order_by: &'a Ident,
    pub items: Vec<ParsedPatternItem>,
    /// Whether the next identifier is the time unit of TIMESTAMPDIFF or TIMESTAMPADD rather than a column.
    pub expects_time_unit: bool,
}

impl PatternItemCollector<'_> {
    /// Registers a value read from the matched rows, and returns the placeholder column that represents it.
    fn register_item(&mut self, variable: Option<usize>, navigation: PatternNavigation, expr: Expr) -> Expr {
        let span = expr.span();
        let existing = self
            .items
            .iter()
            .position(|item| item.variable == variable && item.navigation == navigation && item.expr == expr);
        let number = existing.unwrap_or_else(|| {
            self.items.push(ParsedPatternItem { variable, navigation, expr });
            self.items.len() - 1
        });
        Expr::Identifier(Ident::with_span(span, format!("{ITEM}{number}")))
    }

    /// Strips the pattern variable from the column names in an expression, and returns its index. None means that the
    /// expression reads all rows of the match. Only one variable is allowed.
    fn strip_pattern_variable(&self, expr: &mut Expr) -> Result<Option<usize>, PlannerError> {
        let span = expr.span();
        // Rewrite `a.v` to `v` and record each column's variable; `None` for an unqualified column.
        let mut variables = Vec::new();
        let _: ControlFlow<()> = visit_expressions_mut(expr, |expr| {
            match expr {
                Expr::Identifier(_) => variables.push(None),
                Expr::CompoundIdentifier(parts) => {
                    let variable = self.find_variable(&parts[0]);
                    variables.push(variable);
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

        variables.dedup();
        match variables.as_slice() {
            [] => Ok(None),
            [one] => Ok(*one),
            _ => {
                let construct = "a function over rows of several variables of a pattern";
                Err(unsupported(construct, span, "accepted: columns of one variable, as in SUM(a.v * a.n)"))
            }
        }
    }

    /// Turns the argument of `COUNT(a.*)` into `*`, and returns the index of the variable `a`, whose rows it counts.
    fn strip_wildcard_variable(&self, args: &mut FunctionArguments) -> Option<usize> {
        let FunctionArguments::List(list) = args else { return None };
        let [FunctionArg::Unnamed(arg)] = list.args.as_mut_slice() else { return None };
        let FunctionArgExpr::QualifiedWildcard(qualifier) = &*arg else { return None };

        let variable = self.find_variable(qualifier.0.first().and_then(ObjectNamePart::as_ident)?);
        *arg = FunctionArgExpr::Wildcard;
        variable
    }

    fn find_variable(&self, qualifier: &Ident) -> Option<usize> {
        self.variables.iter().position(|name| *name == qualifier.value)
    }

    /// Returns the replacement for `expr`, or None if it stays and only its children may be items.
    fn replace_with_item_placeholder(&mut self, expr: &Expr) -> Result<Option<Expr>, PlannerError> {
        let span = expr.span();
        let function = match expr {
            // A placeholder is not replaced again.
            Expr::Identifier(ident) if ident.value.starts_with(ITEM) => return Ok(None),
            // The SECOND in `TIMESTAMPDIFF(SECOND, …)` is visited directly after its call, which has set the flag.
            Expr::Identifier(_) if std::mem::take(&mut self.expects_time_unit) => return Ok(None),
            // A plain `a.v` means `LAST(a.v)`.
            Expr::Identifier(_) | Expr::CompoundIdentifier(_) => {
                let mut column = expr.clone();
                let variable = self.strip_pattern_variable(&mut column)?;
                return Ok(Some(self.register_item(variable, PatternNavigation::Last(0), column)));
            }
            Expr::Function(function) => function,
            _ => return Ok(None),
        };

        let name = function.name.to_string().to_uppercase();
        let args = unnamed_arguments(function);
        self.expects_time_unit = matches!(name.as_str(), "TIMESTAMPDIFF" | "TIMESTAMPADD");
        Ok(match name.as_str() {
            "FIRST" | "LAST" => {
                let Some((mut value, offset)) = args.as_deref().and_then(parse_value_and_offset) else {
                    let error = PlannerError::new(format!("wrong arguments of {name}"), to_sql_span(span));
                    return Err(error.hint(format!("accepted: {name}(a.column [, 1])")));
                };

                let variable = self.strip_pattern_variable(&mut value)?;
                let navigation =
                    if name == "FIRST" { PatternNavigation::First(offset) } else { PatternNavigation::Last(offset) };
                Some(self.register_item(variable, navigation, value))
            }
            "MATCH_ROWTIME" => {
                Some(self.register_item(None, PatternNavigation::Last(0), Expr::Identifier(self.order_by.clone())))
            }
            "MATCH_PROCTIME" => Some(build_call(Ident::with_span(span, "PROCTIME"), vec![])),
            "PREV" | "NEXT" | "CLASSIFIER" | "MATCH_NUMBER" => {
                let hint = "accepted: LAST(column, 1) for the previous row, FIRST, aggregates";
                return Err(unsupported(name, span, hint));
            }
            _ if LIBRARY.aggregates.contains_key(&name.to_lowercase()) => {
                let mut function = function.clone();
                let wildcard_variable = self.strip_wildcard_variable(&mut function.args);
                let mut aggregate = Expr::Function(function);
                let variable = self.strip_pattern_variable(&mut aggregate)?.or(wildcard_variable);
                Some(self.register_item(variable, PatternNavigation::Aggregate, aggregate))
            }
            _ => None,
        })
    }
}

impl VisitorMut for PatternItemCollector<'_> {
    type Break = Box<PlannerError>;

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<Self::Break> {
        match self.replace_with_item_placeholder(expr) {
            Ok(replacement) => {
                if let Some(replacement) = replacement {
                    *expr = replacement;
                }
                ControlFlow::Continue(())
            }
            Err(error) => ControlFlow::Break(Box::new(error)),
        }
    }
}
