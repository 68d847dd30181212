//! CAST, TRY_CAST, LIKE, STARTSWITH, NULLIF and OVERLAPS as calls of functions that DataFusion cannot evaluate; only
//! lowering translates them.
//!
//! DataFusion's own versions differ from Flink's. It folds constants by Arrow's rules, whose texts of timestamps,
//! booleans and doubles differ. It compares `CAST(x AS INT) = 1` as `x = 1.00`, although the cast loses digits. It omits
//! casts from column names, so that `SUM(i)` and `SUM(CAST(i AS BIGINT))` get the same name. Its LIKE has a default
//! escape character, also where it is derived from `starts_with(s, 'a')`. Its `nullif(a, b)` has the common type of a
//! and b, not the type of a. An unknown function it leaves unchanged, so a written cast is such a call from the syntax
//! tree to the lowering, where it becomes a cast again.
//!
//! Casts that DataFusion's type coercion inserts are not hidden: they only widen.

use crate::planner::text::build;
use crate::planner::text::error::{PlannerError, Span};
use crate::planner::text::types::closed;
use arrow_schema::{DataType as Arrow, Field, FieldRef};
use datafusion_common::tree_node::{Transformed, TreeNode};
use datafusion_common::{DFSchema, DataFusionError, Result, ScalarValue};
use datafusion_expr::expr_rewriter::NamePreserver;
use datafusion_expr::simplify::{ExprSimplifyResult, SimplifyContext};
use datafusion_expr::type_coercion::binary::comparison_coercion;
use datafusion_expr::utils::merge_schema;
use datafusion_expr::{
    ColumnarValue, Expr, ExprSchemable, LogicalPlan, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl,
    Signature, Volatility,
};
use datafusion_sql::sqlparser::ast::{self, Ident};
use ef_proto::schema::DataType;
use serde_json::{Value, json};
use std::hash::{Hash, Hasher};
use std::sync::Arc;

/// The prefix of such a call's name; the form and its place follow.
const PREFIX: &str = "__opaque ";

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Form {
    /// `safe`: TRY_CAST.
    Cast { to: DataType, safe: bool },
    /// A cast to TIMESTAMP(0) or TIME(3): to another number of fractional digits than `to` has by default.
    CastDigits { to: DataType, safe: bool, digits: u8 },
    /// `LIKE` of a string and a pattern.
    Like { escape: Option<char>, case_insensitive: bool },
    /// `STARTSWITH(string, start)`.
    StartsWith,
    /// `NULLIF(value, other)`: NULL where both are equal, else the value.
    NullIf,
    /// `(start, end) OVERLAPS (start, end)`, where an end may be an interval after the start.
    Overlaps,
}

/// The function of one call. Two functions are equal if they do the same, wherever they are called.
#[derive(Debug)]
pub struct Opaque {
    pub form: Form,
    pub span: Span,
    /// The name from [`call`]. DataFusion adds an alias if a function returns another name than it was called by.
    name: String,
    signature: Signature,
}

impl PartialEq for Opaque {
    fn eq(&self, other: &Opaque) -> bool {
        self.form == other.form
    }
}

impl Eq for Opaque {}

impl Hash for Opaque {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.form.hash(state);
    }
}

/// The call in the syntax tree. DataFusion finds functions by name, so the name encodes the form and the place.
pub fn call(form: &Form, args: Vec<ast::Expr>, span: Span) -> ast::Expr {
    build::call(Ident::with_quote('`', name(form, span)), args)
}

fn name(form: &Form, span: Span) -> String {
    let form = match form {
        Form::Cast { to, safe } => json!({ "to": to, "safe": safe }),
        Form::CastDigits { to, safe, digits } => json!({ "to": to, "safe": safe, "digits": digits }),
        Form::Like { escape, case_insensitive } => json!({ "escape": escape, "insensitive": case_insensitive }),
        Form::StartsWith | Form::NullIf | Form::Overlaps => json!({ "call": form.word() }),
    };
    let place = [span.line, span.column, span.end_line, span.end_column];
    format!("{PREFIX}{}", json!([form, place]))
}

/// The function of a name that [`call`] made.
pub fn by_name(name: &str) -> Option<Arc<ScalarUDF>> {
    let (form, span) = parse(name.strip_prefix(PREFIX)?)?.0;
    let signature = Signature::user_defined(Volatility::Immutable);
    Some(Arc::new(ScalarUDF::from(Opaque { form, span, name: name.into(), signature })))
}

/// The casts between instants and other types that DataFusion put in, as written ones: it takes every session for one in
/// UTC.
pub fn hide_times(plan: LogicalPlan) -> Result<LogicalPlan> {
    let hidden = plan.transform_up_with_subqueries(|plan| {
        let schema = merge_schema(&plan.inputs());
        let names = NamePreserver::new(&plan);
        plan.map_expressions(|found| {
            let name = names.save(&found);
            Ok(found.transform_up(|expr| hide_time(expr, &schema))?.update_data(|hidden| name.restore(hidden)))
        })
    })?;
    Ok(hidden.data)
}

fn hide_time(expr: Expr, schema: &DFSchema) -> Result<Transformed<Expr>> {
    let instant = |ty: &Arrow| matches!(ty, Arrow::Timestamp(_, Some(_)));
    let (input, to, safe) = match &expr {
        Expr::Cast(cast) => (&cast.expr, cast.field.data_type(), false),
        Expr::TryCast(cast) => (&cast.expr, cast.field.data_type(), true),
        _ => return Ok(Transformed::no(expr)),
    };
    let from = input.get_type(schema)?;
    let Some(to) = DataType::from_arrow(to).filter(|_| instant(&from) != instant(to) && from != Arrow::Null) else {
        return Ok(Transformed::no(expr));
    };
    let form = Form::Cast { to, safe };
    let name = name(&form, Span::UNKNOWN);
    let function = by_name(&name).ok_or_else(|| DataFusionError::Internal(format!("no function {name}")))?;
    let input = input.as_ref().clone();
    Ok(Transformed::yes(function.call(vec![input])))
}

/// The form and place at the start of a text, and what follows.
fn parse(text: &str) -> Option<((Form, Span), &str)> {
    let mut values = serde_json::Deserializer::from_str(text).into_iter::<(Value, [u64; 4])>();
    let (form, [line, column, end_line, end_column]) = values.next()?.ok()?;
    let rest = &text[values.byte_offset()..];
    let form = match form.get("to") {
        _ if let Some(word) = form.get("call") => {
            let known = [Form::StartsWith, Form::NullIf, Form::Overlaps];
            known.into_iter().find(|form| word.as_str() == Some(form.word()))?
        }
        Some(to) => {
            let (to, safe) = (serde_json::from_value(to.clone()).ok()?, form.get("safe")?.as_bool()?);
            match form.get("digits") {
                Some(digits) => Form::CastDigits { to, safe, digits: digits.as_u64()?.try_into().ok()? },
                None => Form::Cast { to, safe },
            }
        }
        None => Form::Like {
            escape: form.get("escape")?.as_str().and_then(|text| text.chars().next()),
            case_insensitive: form.get("insensitive")?.as_bool()?,
        },
    };
    Some(((form, Span { line, column, end_line, end_column }), rest))
}

/// A message in which the encoded calls are replaced by the SQL that they stand for.
fn shown(text: &str) -> String {
    let Some((before, call)) = text.split_once(PREFIX) else { return text.to_string() };
    let read = parse(call).and_then(|((form, _), rest)| Some((form, rest.strip_prefix('(')?)));
    let Some((form, rest)) = read else { return format!("{before}{}", shown(call)) };
    let mut depth = 1;
    let close = rest.find(|c| {
        depth += i32::from(c == '(') - i32::from(c == ')');
        depth == 0
    });
    let (args, after) = rest.split_at(close.unwrap_or(rest.len()));
    let (args, after) = (shown(args), shown(after.strip_prefix(')').unwrap_or(after)));
    match &form {
        Form::Cast { to, .. } | Form::CastDigits { to, .. } => {
            format!("{before}{}({args} AS {to}){after}", form.word())
        }
        _ => format!("{before}{}({args}){after}", form.word()),
    }
}

impl Form {
    const fn word(&self) -> &'static str {
        match self {
            Form::Cast { safe: false, .. } | Form::CastDigits { safe: false, .. } => "CAST",
            Form::Cast { safe: true, .. } | Form::CastDigits { safe: true, .. } => "TRY_CAST",
            Form::Like { case_insensitive: false, .. } => "LIKE",
            Form::Like { case_insensitive: true, .. } => "ILIKE",
            Form::StartsWith => "STARTSWITH",
            Form::NullIf => "NULLIF",
            Form::Overlaps => "OVERLAPS",
        }
    }
}

/// Sees through a call in a logical plan.
pub fn of(function: &ScalarUDF) -> Option<&Opaque> {
    function.inner().downcast_ref()
}

impl ScalarUDFImpl for Opaque {
    fn name(&self) -> &str {
        &self.name
    }

    fn schema_name(&self, args: &[Expr]) -> Result<String> {
        let arg = |i: usize| args.get(i).map(|arg| arg.schema_name().to_string()).unwrap_or_default();
        Ok(match &self.form {
            Form::Cast { to, .. } | Form::CastDigits { to, .. } => {
                format!("{}({} AS {to})", self.form.word(), arg(0))
            }
            Form::Like { escape, .. } => {
                let escape = escape.map(|escape| format!(" ESCAPE '{escape}'")).unwrap_or_default();
                format!("{} {} {}{escape}", arg(0), self.form.word(), arg(1))
            }
            Form::StartsWith | Form::NullIf => format!("{}({}, {})", self.form.word(), arg(0), arg(1)),
            Form::Overlaps => format!("({}, {}) OVERLAPS ({}, {})", arg(0), arg(1), arg(2), arg(3)),
        })
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    /// Accepts any types: lowering checks the cast or comparison, and reports its place.
    fn coerce_types(&self, args: &[Arrow]) -> Result<Vec<Arrow>> {
        args.iter().map(closed).collect::<Result<Vec<_>>>()?;
        Ok(match (&self.form, args) {
            // An untyped NULL is of the type beside it. The other value is cast here where it takes the type of the first,
            // so that a constant is folded.
            (Form::NullIf, [Arrow::Null, other]) => vec![other.clone(), other.clone()],
            // A decimal and a double are compared as doubles, when the plan is lowered.
            (Form::NullIf, [value, other]) if value.is_floating() != other.is_floating() && !other.is_integer() => {
                args.to_vec()
            }
            (Form::NullIf, [value, other]) if comparison_coercion(value, other).as_ref() == Some(value) => {
                vec![value.clone(), value.clone()]
            }
            _ => args.to_vec(),
        })
    }

    fn return_type(&self, args: &[Arrow]) -> Result<Arrow> {
        Ok(match &self.form {
            Form::Cast { to, .. } | Form::CastDigits { to, .. } => to.to_arrow(),
            Form::Like { .. } | Form::StartsWith | Form::Overlaps => Arrow::Boolean,
            Form::NullIf => args.first().cloned().unwrap_or(Arrow::Null),
        })
    }

    fn return_field_from_args(&self, args: ReturnFieldArgs) -> Result<FieldRef> {
        let may_lose =
            matches!(self.form, Form::Cast { safe: true, .. } | Form::CastDigits { safe: true, .. } | Form::NullIf);
        let nullable = may_lose || args.arg_fields.iter().any(|arg| arg.is_nullable());
        let types: Vec<Arrow> = args.arg_fields.iter().map(|arg| arg.data_type().clone()).collect();
        Ok(Arc::new(Field::new(self.form.word(), self.return_type(&types)?, nullable)))
    }

    /// Folds NULL and integers that fit, for which Flink and DataFusion agree.
    fn simplify(&self, args: Vec<Expr>, _info: &SimplifyContext) -> Result<ExprSimplifyResult> {
        let (Form::Cast { to, .. }, [Expr::Literal(value, _)]) = (&self.form, args.as_slice()) else {
            return Ok(ExprSimplifyResult::Original(args));
        };
        let number = match value {
            ScalarValue::Int8(Some(n)) => i64::from(*n),
            ScalarValue::Int16(Some(n)) => i64::from(*n),
            ScalarValue::Int32(Some(n)) => i64::from(*n),
            ScalarValue::Int64(Some(n)) => *n,
            value if value.is_null() => {
                let null = ScalarValue::try_from(&to.to_arrow())?;
                return Ok(ExprSimplifyResult::Simplified(Expr::Literal(null, None)));
            }
            _ => return Ok(ExprSimplifyResult::Original(args)),
        };
        let folded = match to {
            DataType::Int8 => number.try_into().ok().map(|n| ScalarValue::Int8(Some(n))),
            DataType::Int16 => number.try_into().ok().map(|n| ScalarValue::Int16(Some(n))),
            DataType::Int32 => number.try_into().ok().map(|n| ScalarValue::Int32(Some(n))),
            DataType::Int64 => Some(ScalarValue::Int64(Some(number))),
            _ => None,
        };
        Ok(match folded {
            Some(value) => ExprSimplifyResult::Simplified(Expr::Literal(value, None)),
            None => ExprSimplifyResult::Original(args),
        })
    }

    fn invoke_with_args(&self, _args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        Err(DataFusionError::NotImplemented(format!("{} is evaluated by the worker", self.form.word())))
    }
}

/// Adds the source line to an error, and replaces encoded calls in its message by the SQL that they stand for.
pub fn located(mut error: PlannerError, sql: &str) -> PlannerError {
    error.message = shown(&error.message);
    error.locate(sql)
}
