//! Checks and normalizes an expression as the user wrote it, before its operands are rewritten.

use super::rewriter::QueryRewriter;
use super::{check, row_subqueries};
use crate::text::error::PlannerError;
use crate::text::interval;
use crate::text::token::{to_sql_span, unsupported};
use datafusion_sql::sqlparser::ast::{AccessExpr, Expr, Spanned, Subscript, Value};
use datafusion_sql::sqlparser::tokenizer::Span as TokenSpan;
use ef_proto::secret::names_site;

impl QueryRewriter<'_> {
    /// Rejects unsupported expressions, records the positions of names, and makes intervals canonical.
    pub(super) fn validate_and_normalize_expr(&mut self, expr: &mut Expr) -> Result<(), PlannerError> {
        let span = expr.span();
        if let Some(in_subquery) = row_subqueries::any_or_all_to_in_subquery(expr) {
            *expr = in_subquery;
        }

        match expr {
            Expr::Interval(_) => {
                *expr = interval::canonicalize_interval(expr)
                    .map_err(|message| PlannerError::new(message, to_sql_span(span)))?;
                Ok(())
            }
            Expr::Function(function) => {
                self.record_call_position(function.name.to_string().to_uppercase(), span);
                let is_user_defined = self.user_functions.contains_key(&function.name.to_string().to_lowercase());
                check::check_call_supported(function, self.scalar_only, is_user_defined)
            }
            Expr::CompoundIdentifier(parts) => {
                for part in parts.iter().skip(1) {
                    self.name_spans.fields.entry(part.value.clone()).or_insert(to_sql_span(part.span));
                }
                Ok(())
            }
            // In `a[1].field`, DataFusion expects the field's name as a string literal.
            Expr::CompoundFieldAccess { root, access_chain } => {
                self.quote_accessed_field_names(root, access_chain, span)
            }
            other => self.check_expr_supported(other, span),
        }
    }

    fn check_expr_supported(&self, expr: &Expr, span: TokenSpan) -> Result<(), PlannerError> {
        match expr {
            Expr::Subquery(_) | Expr::Exists { .. } | Expr::InSubquery { .. } if self.scalar_only => {
                Err(unsupported("a subquery in this place", span, ""))
            }
            Expr::InSubquery { expr: row, .. } if matches!(row.as_ref(), Expr::Tuple(_)) => Err(unsupported(
                "several values IN (SELECT …) in this place",
                span,
                "accepted: IN (SELECT …) in a WHERE clause, also combined with AND and OR",
            )),
            Expr::Value(literal) if matches!(&literal.value, Value::SingleQuotedString(text) if names_site(text)) => {
                let error = PlannerError::new(
                    "`${site:…}` has no value in an expression, which may run outside the site",
                    to_sql_span(span),
                );
                Err(error.hint(
                    "accepted: the site placeholder in table options; a column `site STRING METADATA` has \
                     the name of the site",
                ))
            }
            Expr::RLike { .. } => Err(unsupported("RLIKE", span, "accepted: LIKE, REGEXP(string, pattern)")),
            Expr::AtTimeZone { .. } => {
                Err(unsupported("AT TIME ZONE", span, "accepted: CONVERT_TZ(string, 'UTC', 'Europe/Oslo')"))
            }
            Expr::Collate { .. } => Err(unsupported("COLLATE", span, "accepted: LOWER(s), to ignore case")),
            Expr::Lambda(_) => Err(unsupported("a lambda", span, "")),
            Expr::JsonAccess { .. } => Err(unsupported("`:`", span, "accepted: JSON_VALUE(string, path)")),
            Expr::AnyOp { right, .. } | Expr::AllOp { right, .. }
                if self.scalar_only || !matches!(right.as_ref(), Expr::Subquery(_)) =>
            {
                let accepted = "accepted: v = ANY (SELECT …), ARRAY_CONTAINS(items, v)";
                Err(unsupported("this comparison with ANY, SOME or ALL", span, accepted))
            }
            Expr::Convert { .. } => Err(unsupported("CONVERT", span, "accepted: CAST(x AS type), TRY_CAST(x AS type)")),
            _ => Ok(()),
        }
    }

    /// Records where a function is called, for error messages. With several calls, it is unknown which one has failed.
    fn record_call_position(&mut self, function: String, span: TokenSpan) {
        let is_first_call = !self.name_spans.functions.contains_key(&function);
        let position = if is_first_call { Some(to_sql_span(span)) } else { None };
        self.name_spans.functions.insert(function, position);
    }

    fn quote_accessed_field_names(
        &mut self,
        root: &Expr,
        access_chain: &mut [AccessExpr],
        span: TokenSpan,
    ) -> Result<(), PlannerError> {
        // Before the first subscript, as in `t.a[1]`, a dot may separate a table from its column, so such names stay.
        let mut is_dotted_name = matches!(root, Expr::Identifier(_));
        for access in access_chain {
            match access {
                AccessExpr::Subscript(Subscript::Slice { .. }) => {
                    return Err(unsupported("a slice of an array", span, "accepted: array[position]"));
                }
                AccessExpr::Subscript(_) => is_dotted_name = false,
                AccessExpr::Dot(Expr::Identifier(ident)) if !is_dotted_name => {
                    self.name_spans.fields.entry(ident.value.clone()).or_insert(to_sql_span(ident.span));
                    let name = Value::SingleQuotedString(ident.value.clone());
                    *access = AccessExpr::Dot(Expr::Value(name.with_empty_span()));
                }
                AccessExpr::Dot(_) => {}
            }
        }
        Ok(())
    }
}
