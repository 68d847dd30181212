//! Properties of a call that are known at plan time: the result of TYPEOF, which arguments of a JSON function are
//! already JSON, and the fields that OBJECT_OF and OBJECT_UPDATE produce.

use super::builtin::BuiltinUdf;
use crate::text::types::from_arrow_type;
use arrow_schema::{DataType as Arrow, Field, FieldRef};
use datafusion_common::{Result, ScalarValue};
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

fn with_metadata_entries(field: Field, entries: &[(&str, &str)]) -> Field {
    field.with_metadata(entries.iter().map(|(key, value)| (key.to_string(), value.to_string())).collect())
}

/// Marks a function's result field as JSON text, VARIANT or BITMAP in its metadata. `has_flag` tests the function's
/// flags.
pub fn with_type_metadata(result: Field, has_flag: impl Fn(u32) -> bool) -> Field {
    let marks = [
        (marks::JSON_TEXT, (JSON_TEXT, "")),
        (marks::VARIANT, (FLINK_TYPE, "VARIANT")),
        (marks::BITMAP, (FLINK_TYPE, "BITMAP")),
    ];
    let entries: Vec<_> = marks.into_iter().filter(|(mark, _)| has_flag(*mark)).map(|(_, entries)| entries).collect();
    with_metadata_entries(result, &entries)
}

/// The result field of a built-in function call, if it depends on literal arguments or field metadata and not just on
/// the argument types. Otherwise None.
pub fn argument_dependent_result_field(udf: &BuiltinUdf, args: &ReturnFieldArgs) -> Result<Option<FieldRef>> {
    let name = udf.builtin.name();
    let field = match udf.builtin {
        Builtin::ElementAt => match args.arg_fields.first() {
            // A subscript on a string is allowed only if it holds JSON, which is how a VARIANT is stored.
            Some(text) if *text.data_type() == Arrow::Utf8 => {
                if !text.metadata().contains_key(JSON_TEXT) {
                    return reject_arguments(udf, args, "(array, position), (map, key) or (variant, key or position)");
                }
                with_metadata_entries(Field::new(name, Arrow::Utf8, true), &[(JSON_TEXT, ""), (FLINK_TYPE, "VARIANT")])
            }
            _ => return Ok(None),
        },
        Builtin::TypeOf => Field::new(name, Arrow::Utf8, false),
        Builtin::ObjectOf | Builtin::ObjectUpdate => {
            Field::new(name, Arrow::Struct(object_result_fields(udf, args)?.into()), true)
        }
        _ => return Ok(None),
    };
    Ok(Some(Arc::new(field)))
}

/// The fields that OBJECT_OF or OBJECT_UPDATE returns. Pairs of a name and a value follow the first argument.
fn object_result_fields(udf: &BuiltinUdf, args: &ReturnFieldArgs) -> Result<Vec<Field>> {
    let mut fields: Vec<Field> = match args.arg_fields.first().map(|field| field.data_type()) {
        Some(Arrow::Struct(fields)) => fields.iter().map(|field| field.as_ref().clone()).collect(),
        _ => Vec::new(),
    };

    for value_index in (2..args.arg_fields.len()).step_by(2) {
        let name_index = value_index - 1;
        let Some(ScalarValue::Utf8(Some(name))) = args.scalar_arguments[name_index] else {
            return reject_arguments(udf, args, "field names as string literals, such as 'x'");
        };
        let new_field = Field::new(name, args.arg_fields[value_index].data_type().clone(), true);
        let existing = fields.iter_mut().find(|field| field.name() == name);

        match (udf.builtin, existing) {
            (Builtin::ObjectOf, None) => fields.push(new_field),
            (Builtin::ObjectUpdate, Some(field)) => *field = new_field,
            (Builtin::ObjectOf, Some(_)) => {
                return reject_arguments(udf, args, &format!("each field name once, not `{name}` twice"));
            }
            _ => {
                let names: Vec<&str> = fields.iter().map(|field| field.name().as_str()).collect();
                let accepted = format!("the field names of its row ({}), not `{name}`", names.join(", "));
                return reject_arguments(udf, args, &accepted);
            }
        }
    }
    Ok(fields)
}

fn reject_arguments<T>(udf: &BuiltinUdf, args: &ReturnFieldArgs, accepted: &str) -> Result<T> {
    let types = args.arg_fields.iter().map(|field| from_arrow_type(field.data_type())).collect::<Result<Vec<_>>>()?;
    Err(udf.argument_type_error(accepted, &types))
}

/// The result field of an aggregate. FIRST_VALUE and LAST_VALUE keep the Flink type of their argument.
pub fn aggregate_result_field(function: AggregateFunction, result: Field, args: &[FieldRef]) -> Field {
    match (function, args) {
        (AggregateFunction::FirstValue | AggregateFunction::LastValue, [value])
            if value.metadata().contains_key(FLINK_TYPE) =>
        {
            result.with_metadata(value.metadata().clone())
        }
        _ => with_type_metadata(result, |marks| function.is(marks)),
    }
}

/// Replaces TYPEOF by its result, and records in calls of JSON functions which values are already JSON. Only the
/// planner knows that, from the metadata of the fields.
pub fn simplify_builtin_call(
    udf: &BuiltinUdf,
    mut args: Vec<Expr>,
    context: &SimplifyContext,
) -> Result<ExprSimplifyResult> {
    match (udf.builtin, args.as_slice()) {
        (Builtin::TypeOf, [value, ..]) => {
            let (_, field) = value.to_field(context.schema().as_ref())?;
            let not_null = if field.is_nullable() || *field.data_type() == Arrow::Null { "" } else { " NOT NULL" };
            let ty = match field.metadata().get(FLINK_TYPE) {
                Some(ty) => ty.clone(),
                None => format_flink_type(&from_arrow_type(field.data_type())?),
            };
            let text = format!("{ty}{not_null}");
            Ok(ExprSimplifyResult::Simplified(lit(text)))
        }
        // The value is already JSON, so it is not quoted again.
        (Builtin::JsonString, [value]) if is_json_text(value, context)? => {
            Ok(ExprSimplifyResult::Simplified(args.remove(0)))
        }
        (Builtin::JsonObject | Builtin::JsonArray, [Expr::Literal(ScalarValue::Utf8(Some(mode)), _), values @ ..])
            if !has_json_signs(mode) =>
        {
            let mode_with_signs = append_json_signs(mode, udf.builtin, values, context)?;
            args[0] = lit(mode_with_signs);
            Ok(ExprSimplifyResult::Simplified(ScalarUDF::from(BuiltinUdf::new(udf.builtin)).call(args)))
        }
        _ => Ok(ExprSimplifyResult::Original(args)),
    }
}

/// The first argument of JSON_OBJECT and JSON_ARRAY is their ON NULL mode. This appends one sign per value to it, as in
/// 'NULL +-'. The worker embeds a value with `+` unchanged, because it is already JSON, and encodes one with `-`.
fn append_json_signs(mode: &str, function: Builtin, operands: &[Expr], context: &SimplifyContext) -> Result<String> {
    let mut signs = String::new();
    for (index, operand) in operands.iter().enumerate() {
        let is_object_key = function == Builtin::JsonObject && index % 2 == 0;
        if !is_object_key {
            signs.push(if is_json_text(operand, context)? { '+' } else { '-' });
        }
    }
    Ok(format!("{mode} {signs}"))
}

/// Whether an earlier pass of the optimizer has applied [`append_json_signs`].
fn has_json_signs(mode: &str) -> bool {
    mode.contains(' ')
}

fn is_json_text(value: &Expr, context: &SimplifyContext) -> Result<bool> {
    let (_, field) = value.to_field(context.schema().as_ref())?;
    Ok(field.metadata().contains_key(JSON_TEXT))
}

/// A type as Flink's TYPEOF writes it.
fn format_flink_type(ty: &DataType) -> String {
    match ty {
        DataType::Row(fields) => {
            let fields: Vec<String> =
                fields.iter().map(|field| format!("`{}` {}", field.name, format_flink_type(&field.ty))).collect();
            format!("ROW<{}>", fields.join(", "))
        }
        DataType::Array(item) => format!("ARRAY<{}>", format_flink_type(item)),
        DataType::Map(key, value) => format!("MAP<{}, {}>", format_flink_type(key), format_flink_type(value)),
        other => other.to_string(),
    }
}
