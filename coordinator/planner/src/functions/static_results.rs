//! Properties of a call that are known at plan time: the result of TYPEOF, which arguments of a JSON function are
//! already JSON, and the fields that OBJECT_OF and OBJECT_UPDATE produce.

use super::builtin::BuiltinUdf;
use crate::text::types::closed;
use arrow_schema::{DataType as Arrow, Field, FieldRef};
use datafusion_common::{DataFusionError, Result, ScalarValue};
use datafusion_expr::simplify::{ExprSimplifyResult, SimplifyContext};
use datafusion_expr::{Expr, ExprSchemable, ReturnFieldArgs, ScalarUDF, lit};
use ef_proto::function::{Builtin, marks};
use ef_proto::plan::AggregateFunction;
use ef_proto::schema::DataType;
use std::sync::Arc;

/// The Arrow metadata key that marks columns whose strings are already JSON. JSON functions embed these values without
/// quoting them.
const JSON_TEXT: &str = "json text";
/// The Arrow metadata key for a column's Flink type if it is stored as another type: VARIANT is stored as STRING, and
/// BITMAP as BYTES.
const FLINK_TYPE: &str = "flink type";

fn mark(field: Field, marks: &[(&str, &str)]) -> Field {
    field.with_metadata(marks.iter().map(|(key, value)| (key.to_string(), value.to_string())).collect())
}

/// Marks a function's result field as JSON text, VARIANT or BITMAP in its metadata. `has` tests the function's flags.
pub fn marked(result: Field, has: impl Fn(u32) -> bool) -> Field {
    let marks = [
        (marks::JSON_TEXT, (JSON_TEXT, "")),
        (marks::VARIANT, (FLINK_TYPE, "VARIANT")),
        (marks::BITMAP, (FLINK_TYPE, "BITMAP")),
    ];
    let entries: Vec<_> = marks.into_iter().filter(|(mark, _)| has(*mark)).map(|(_, entries)| entries).collect();
    mark(result, &entries)
}

/// The result field of a built-in function call, if it depends on literal arguments or field metadata and not just on
/// the argument types. Otherwise None.
pub fn result(core: &BuiltinUdf, args: &ReturnFieldArgs) -> Result<Option<FieldRef>> {
    let named = |ty: Arrow, nullable: bool| Field::new(core.builtin.name(), ty, nullable);
    let refuse = |accepted: &str| -> Result<DataFusionError> {
        let types = args.arg_fields.iter().map(|field| closed(field.data_type())).collect::<Result<Vec<_>>>()?;
        Ok(core.refuse(accepted, &types))
    };

    let field = match core.builtin {
        Builtin::ElementAt => match args.arg_fields.first() {
            Some(text) if *text.data_type() == Arrow::Utf8 => {
                if !text.metadata().contains_key(JSON_TEXT) {
                    return Err(refuse("(array, position), (map, key) or (variant, key or position)")?);
                }
                mark(named(Arrow::Utf8, true), &[(JSON_TEXT, ""), (FLINK_TYPE, "VARIANT")])
            }
            _ => return Ok(None),
        },
        Builtin::TypeOf => named(Arrow::Utf8, false),
        Builtin::ObjectOf | Builtin::ObjectUpdate => {
            let mut fields: Vec<Field> = match args.arg_fields.first().map(|field| field.data_type()) {
                Some(Arrow::Struct(fields)) => fields.iter().map(|field| field.as_ref().clone()).collect(),
                _ => Vec::new(),
            };

            for pair in 0..args.arg_fields.len().saturating_sub(1) / 2 {
                let name = match args.scalar_arguments[2 * pair + 1] {
                    Some(ScalarValue::Utf8(Some(name))) => name,
                    _ => return Err(refuse("field names as string literals, such as 'x'")?),
                };
                let value = Field::new(name, args.arg_fields[2 * pair + 2].data_type().clone(), true);
                let known = fields.iter_mut().find(|field| field.name() == name);

                match (core.builtin, known) {
                    (Builtin::ObjectOf, None) => fields.push(value),
                    (Builtin::ObjectUpdate, Some(field)) => *field = value,
                    (Builtin::ObjectOf, Some(_)) => {
                        return Err(refuse(&format!("each field name once, not `{name}` twice"))?);
                    }
                    (_, _) => {
                        let known: Vec<&str> = fields.iter().map(|field| field.name().as_str()).collect();
                        return Err(refuse(&format!(
                            "the field names of its row ({}), not `{name}`",
                            known.join(", ")
                        ))?);
                    }
                }
            }
            named(Arrow::Struct(fields.into()), true)
        }
        _ => return Ok(None),
    };
    Ok(Some(Arc::new(field)))
}

/// The result field of an aggregate. FIRST_VALUE and LAST_VALUE keep the Flink type of their argument.
pub fn aggregated(function: AggregateFunction, result: Field, args: &[FieldRef]) -> Field {
    match (function, args) {
        (AggregateFunction::FirstValue | AggregateFunction::LastValue, [value])
            if value.metadata().contains_key(FLINK_TYPE) =>
        {
            result.with_metadata(value.metadata().clone())
        }
        _ => marked(result, |marks| function.is(marks)),
    }
}

pub fn simplified(core: &BuiltinUdf, mut args: Vec<Expr>, context: &SimplifyContext) -> Result<ExprSimplifyResult> {
    let is_json = |arg: &Expr| -> Result<bool> {
        Ok(arg.to_field(context.schema().as_ref())?.1.metadata().contains_key(JSON_TEXT))
    };
    match (core.builtin, args.as_slice()) {
        (Builtin::TypeOf, [value, ..]) => {
            let field = value.to_field(context.schema().as_ref())?.1;
            let not_null = if field.is_nullable() || *field.data_type() == Arrow::Null { "" } else { " NOT NULL" };
            let ty = match field.metadata().get(FLINK_TYPE) {
                Some(ty) => ty.clone(),
                None => written(&closed(field.data_type())?),
            };
            let text = format!("{ty}{not_null}");
            Ok(ExprSimplifyResult::Simplified(lit(text)))
        }
        // The value is already JSON, so it is not quoted again.
        (Builtin::JsonString, [value]) if is_json(value)? => Ok(ExprSimplifyResult::Simplified(args.remove(0))),
        (Builtin::JsonObject | Builtin::JsonArray, [Expr::Literal(ScalarValue::Utf8(Some(mode)), _), values @ ..])
            if !mode.contains(' ') =>
        {
            let step = if core.builtin == Builtin::JsonObject { 2 } else { 1 };
            let values = values.iter().skip(step - 1).step_by(step);
            let signs = values.map(|value| Ok(if is_json(value)? { '+' } else { '-' })).collect::<Result<String>>()?;
            args[0] = lit(format!("{mode} {signs}"));
            Ok(ExprSimplifyResult::Simplified(ScalarUDF::from(BuiltinUdf::new(core.builtin)).call(args)))
        }
        _ => Ok(ExprSimplifyResult::Original(args)),
    }
}

/// A type as Flink's TYPEOF writes it.
fn written(ty: &DataType) -> String {
    match ty {
        DataType::Row(fields) => {
            let fields: Vec<String> =
                fields.iter().map(|field| format!("`{}` {}", field.name, written(&field.ty))).collect();
            format!("ROW<{}>", fields.join(", "))
        }
        DataType::Array(item) => format!("ARRAY<{}>", written(item)),
        DataType::Map(key, value) => format!("MAP<{}, {}>", written(key), written(value)),
        other => other.to_string(),
    }
}
