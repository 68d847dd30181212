//! Hides casts and LIKE from DataFusion, whose rules for them differ from Flink's.

use crate::logical::opaque::{self, OpaqueOperation};
use crate::text::build::negate_if;
use crate::text::error::{PlannerError, SqlSpan};
use crate::text::token::to_sql_span;
use crate::text::types;
use datafusion_sql::sqlparser::ast::{CastKind, Expr, Spanned, Value};

/// Replaces an explicit cast or a LIKE by an opaque call, a dummy function that DataFusion cannot evaluate by its own
/// rules. Casts that only give a literal its type stay visible.
pub(super) fn make_cast_or_like_opaque(expr: &mut Expr) -> Result<(), PlannerError> {
    let span = to_sql_span(expr.span());
    let (operation, args, span) = match expr {
        Expr::Cast { kind, expr: input, data_type, .. } => {
            let cast_span = types::explicit_cast_span(data_type);
            let is_typed_literal = matches!(input.as_ref(), Expr::Value(_)) && cast_span.is_none();
            if is_typed_literal {
                return Ok(());
            }

            let Some(to) = types::from_sql_type(data_type) else { return Ok(()) };
            let safe = *kind == CastKind::TryCast;
            (OpaqueOperation::Cast { to, safe }, vec![input.as_ref().clone()], cast_span.unwrap_or(span))
        }
        Expr::Like { any: false, expr: input, pattern, escape_char, .. }
        | Expr::ILike { any: false, expr: input, pattern, escape_char, .. } => {
            let escape = parse_escape_character(escape_char.as_ref().map(|escape| &escape.value), span)?;
            let args = vec![input.as_ref().clone(), pattern.as_ref().clone()];
            let case_insensitive = matches!(expr, Expr::ILike { .. });
            (OpaqueOperation::Like { escape, case_insensitive }, args, span)
        }
        Expr::Like { .. } | Expr::ILike { .. } => {
            return Err(PlannerError::new("LIKE ANY is not supported", span).hint("accepted: LIKE, OR"));
        }
        _ => return Ok(()),
    };

    let negated = matches!(expr, Expr::Like { negated: true, .. } | Expr::ILike { negated: true, .. });
    *expr = negate_if(negated, opaque::build_opaque_call(&operation, args, span));
    Ok(())
}

fn parse_escape_character(escape: Option<&Value>, span: SqlSpan) -> Result<Option<char>, PlannerError> {
    match escape {
        None => Ok(None),
        Some(Value::SingleQuotedString(text)) if text.chars().count() == 1 => Ok(text.chars().next()),
        Some(other) => Err(PlannerError::new(format!("ESCAPE {other} is not a valid escape character"), span)
            .hint("accepted: ESCAPE '!', one character")),
    }
}
