//! SQL that converts values: columns to JSON for reading, and strings to a column's type for comparing.
//!
//! A value that the declared type would change becomes a string that explains this. The JSON decoder refuses that string,
//! and so the error names the column and the value.

use super::catalog::{DatabaseColumn, DatabaseTable};
use super::types::{item, split};
use crate::error::Result;
use crate::postgres::name::quoted;
use ef_proto::schema::{DataType, Field};

/// SQL that turns these columns of a row of table `t` into an object for the JSON format. `r.*` denotes the row even if
/// a column is called `r`.
pub fn json_row(table: &DatabaseTable, fields: &[Field]) -> Result<String> {
    let named =
        |field: &Field| Ok(format!("{} AS {}", value(&field.ty, table.column(&field.name)?), quoted(&field.name)));
    let values = fields.iter().map(named).collect::<Result<Vec<_>>>()?;
    Ok(format!("(SELECT row_to_json(r.*)::text FROM (SELECT {}) r)", values.join(", ")))
}

fn value(declared: &DataType, column: &DatabaseColumn) -> String {
    let sql = column.of_t();
    let (ty, modifiers) = split(&column.ty);
    match (declared, item(declared)) {
        (DataType::Array(_), Some(item)) => array(&sql, depth(declared), item, ty.trim_end_matches("[]"), &modifiers),
        (DataType::Bytes, _) => base64(&sql),
        (DataType::TimestampLtz(_), _) => format!("({sql} AT TIME ZONE 'UTC')::text || 'Z'"),
        (DataType::String, _) if !is_cast_like_output(&ty) => output(&sql),
        (DataType::String | DataType::Timestamp(_) | DataType::Date | DataType::Time, _) => format!("{sql}::text"),
        (DataType::Decimal { scale, .. }, _) if modifiers.is_empty() => {
            format!("CASE WHEN {sql} = round({sql}, {scale}) THEN {sql}::text ELSE {} END", too_precise(&sql, *scale))
        }
        _ => sql,
    }
}

/// `depth`: the number of declared dimensions. `ty` and `modifiers`: the type of the elements in the database.
fn array(sql: &str, depth: usize, item: &DataType, ty: &str, modifiers: &[i32]) -> String {
    let mut refusals = format!(
        "WHEN array_ndims({sql}) > {depth} THEN to_json({sql}::text || ' has ' || array_ndims({sql}) || ' dimensions')"
    );
    let elements = match item {
        // Rewrite the array's JSON, in which each element is a hexadecimal string, because `unnest` would flatten it.
        DataType::Bytes => format!(
            "(SELECT string_agg(CASE WHEN part[2] IS NULL THEN part[1] ELSE '\"' || {} || '\"' END, '' ORDER BY n)::json \
              FROM regexp_matches(to_json({sql})::text, '([^\"]+)|\"..x([0-9a-f]*)\"', 'g') WITH ORDINALITY AS parts(part, n))",
            base64("decode(part[2], 'hex')")
        ),
        DataType::String if is_cast_like_output(ty) => format!("to_json({sql}::text[])"),
        // The elements of a `box[]` are separated by semicolons, so its text is not that of a `text[]`.
        DataType::String if ty != "box" => format!("to_json(({})::text[])", output(sql)),
        DataType::Decimal { scale, .. } if modifiers.is_empty() => {
            let rounds =
                format!("EXISTS (SELECT FROM unnest({sql}) AS items(item) WHERE item <> round(item, {scale}))");
            refusals += &format!(" WHEN {rounds} THEN to_json({})", too_precise(sql, *scale));
            format!("to_json({sql})")
        }
        _ => format!("to_json({sql})"),
    };
    format!("CASE {refusals} ELSE {elements} END")
}

fn depth(ty: &DataType) -> usize {
    match ty {
        DataType::Array(item) => 1 + depth(item),
        _ => 0,
    }
}

fn base64(sql: &str) -> String {
    format!("translate(encode({sql}, 'base64'), E'\\n', '')")
}

fn too_precise(sql: &str, scale: i8) -> String {
    format!("{sql}::text || ' has more than {scale} decimal places'")
}

/// Whether the cast to `text` is known to give the value as it was written. For `inet`, it would add a netmask.
fn is_cast_like_output(ty: &str) -> bool {
    matches!(ty, "text" | "character varying" | "character" | "uuid" | "json" | "jsonb")
}

/// The value as `psql` shows it. `IS NULL` would also be true for a composite value whose fields are all NULL.
fn output(sql: &str) -> String {
    format!("CASE WHEN num_nulls({sql}) = 0 THEN format('%s', {sql}) END")
}

/// SQL that casts a string to the column's type, so that an index on it can be used. Type modifiers are omitted, because
/// they would truncate the value.
pub fn from_text(text: &str, column: &DatabaseColumn) -> String {
    match split(&column.ty).0.as_str() {
        // Without a length, these two names mean a length of 1.
        "character" => format!("{text}::bpchar"),
        "bit" => format!("{text}::varbit"),
        "smallint" | "integer" => format!("{text}::bigint"),
        name => format!("{text}::{name}"),
    }
}
