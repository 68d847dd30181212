//! Decides whether a declared column fits the type that the column has in the database.

use super::catalog::DatabaseTable;
use crate::error::Error;
use ef_proto::schema::{DataType, Field, TimestampUnit};

/// Whether a PostgreSQL table is read or written, which decides the type conversions that are lossless.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransferDirection {
    Read,
    Written,
}

/// Rejects a declared column that the table lacks, or whose values could not be transferred without loss.
pub fn check(table: &DatabaseTable, declared: &[Field], way: TransferDirection) -> Result<(), Error> {
    for field in declared {
        let found = table.column(&field.name)?;
        if !fits(&field.ty, &found.ty, way) {
            let what =
                format!("column `{}` is {}, but in {} its type is {}", field.name, field.ty, table.name, found.ty);
            return Err(Error::invalid(format!("{what}, expected {}", counterpart(&field.ty))));
        }
    }
    Ok(())
}

/// Splits a type into name and modifiers: `numeric(10,2)` gives `numeric` and 10, 2.
pub fn split(ty: &str) -> (String, Vec<i32>) {
    match ty.split_once('(').and_then(|(before, rest)| Some((before, rest.split_once(')')?))) {
        Some((before, (numbers, behind))) => {
            (format!("{before}{behind}"), numbers.split(',').filter_map(|number| number.trim().parse().ok()).collect())
        }
        None => (ty.to_owned(), vec![]),
    }
}

/// Whether values convert without loss: for writing the declared type may be the narrower one, for reading the
/// database's type. Reading may truncate fractional seconds, and round a `numeric` to the nearest DOUBLE. Where only
/// some values fit, as those of a `numeric` without limits, each value is checked when it is read.
fn fits(declared: &DataType, real: &str, way: TransferDirection) -> bool {
    let (name, numbers) = split(real);
    let written = way == TransferDirection::Written;
    let ordered = |declared: i32, real: i32| if written { declared <= real } else { real <= declared };
    let integer = match name.as_str() {
        "smallint" => Some(16),
        "integer" => Some(32),
        "bigint" => Some(64),
        _ => None,
    };

    // Whether a `numeric` can store integers of this many digits, or holds nothing but integers.
    let integral = |digits: i32| {
        name == "numeric"
            && match numbers[..] {
                [precision, scale] if written => scale >= 0 && digits <= precision - scale,
                [_, scale] => scale <= 0,
                _ => true,
            }
    };

    // Whether the database column can store this many fractional digits of a second. Checked only for writing.
    let precise = |digits: i32| !written || numbers.first().is_none_or(|real| digits <= *real);
    let timestamp = |unit: &TimestampUnit| match unit {
        TimestampUnit::Milli => precise(3),
        TimestampUnit::Micro => precise(6),
        TimestampUnit::Nano => !written,
    };

    match declared {
        DataType::Boolean => name == "boolean",
        DataType::Int8 | DataType::Int16 => integer.is_some_and(|bits| ordered(16, bits)) || integral(5),
        DataType::Int32 => integer.is_some_and(|bits| ordered(32, bits)) || integral(10),
        DataType::Int64 => integer.is_some_and(|bits| ordered(64, bits)) || integral(19),
        DataType::Float32 | DataType::Float64 if name == "numeric" => {
            if written {
                numbers.is_empty()
            } else {
                *declared == DataType::Float64
            }
        }
        DataType::Float32 => name == "real" || written && name == "double precision",
        DataType::Float64 => name == "double precision" || !written && name == "real",
        DataType::Decimal { precision, scale } => {
            let precision = i32::from(*precision);
            let scale = i32::from(*scale);
            name == "numeric"
                && match numbers[..] {
                    [digits, places] => ordered(scale, places) && ordered(precision - scale, digits - places),
                    _ => true,
                }
        }
        DataType::String => is_text(&name) || !written && has_special_values(&name),
        DataType::Bytes => name == "bytea",
        DataType::Date => name == "date",
        DataType::Time => name == "time without time zone" && precise(3),
        DataType::Timestamp(unit) => name == "timestamp without time zone" && timestamp(unit),
        DataType::TimestampLtz(unit) => name == "timestamp with time zone" && timestamp(unit),
        DataType::Row(_) | DataType::Map(..) => matches!(name.as_str(), "json" | "jsonb"),
        DataType::Array(_) => match item(declared) {
            Some(item) => real.strip_suffix("[]").is_some_and(|real| fits(item, real, way)),
            None => matches!(name.as_str(), "json" | "jsonb"),
        },
        DataType::Null | DataType::Interval => false,
    }
}

/// Whether the type is read and written as a string. That covers every type without its own counterpart: uuid, inet, enums, JSON.
fn is_text(name: &str) -> bool {
    const OTHERS: [&str; 12] = [
        "boolean",
        "smallint",
        "integer",
        "bigint",
        "real",
        "double precision",
        "numeric",
        "bytea",
        "date",
        "time without time zone",
        "timestamp without time zone",
        "timestamp with time zone",
    ];
    !OTHERS.contains(&name) && !name.ends_with("[]")
}

/// Whether the type has values that only a STRING can hold, such as `infinity`, `NaN` or `24:00:00`.
pub fn has_special_values(name: &str) -> bool {
    name == "numeric" || name == "time without time zone" || is_point_in_time(name)
}

/// Whether the type, without its modifiers, is a date or a timestamp.
pub fn is_point_in_time(name: &str) -> bool {
    matches!(name, "date" | "timestamp without time zone" | "timestamp with time zone")
}

/// Whether the type, without its modifiers, is a number.
pub fn is_number(name: &str) -> bool {
    matches!(name, "smallint" | "integer" | "bigint" | "numeric" | "real" | "double precision")
}

/// The innermost element type of an array. None: it holds ROWs or MAPs, and is stored as JSON.
pub fn item(ty: &DataType) -> Option<&DataType> {
    match ty {
        DataType::Array(inner) => item(inner),
        DataType::Row(_) | DataType::Map(..) => None,
        scalar => Some(scalar),
    }
}

/// The PostgreSQL type that matches a declared type, shown in error messages.
fn counterpart(ty: &DataType) -> String {
    let name = match ty {
        DataType::Boolean => "boolean",
        DataType::Int8 | DataType::Int16 => "smallint",
        DataType::Int32 => "integer",
        DataType::Int64 => "bigint",
        DataType::Float32 => "real",
        DataType::Float64 => "double precision",
        DataType::Decimal { precision, scale } => return format!("numeric({precision},{scale})"),
        DataType::String => "text",
        DataType::Bytes => "bytea",
        DataType::Date => "date",
        DataType::Time => "time",
        DataType::Timestamp(TimestampUnit::Nano) | DataType::TimestampLtz(TimestampUnit::Nano) => {
            return format!(
                "{} with at most 6 fractional digits",
                if matches!(ty, DataType::Timestamp(_)) { "TIMESTAMP" } else { "TIMESTAMP_LTZ" }
            );
        }
        DataType::Timestamp(_) => "timestamp",
        DataType::TimestampLtz(_) => "timestamptz",
        DataType::Array(_) => match item(ty) {
            Some(item) => return format!("{}[]", counterpart(item)),
            None => "jsonb",
        },
        DataType::Row(_) | DataType::Map(..) => "jsonb",
        DataType::Null | DataType::Interval => "another type",
    };
    name.to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn declared_types_fit_where_no_value_is_lost() {
        let decimal = DataType::Decimal { precision: 10, scale: 2 };
        let list = |ty| DataType::Array(Box::new(ty));
        let row = DataType::Row(vec![]);
        for (declared, real, written, read) in [
            (DataType::Int32, "integer", true, true),
            (DataType::Int32, "bigint", true, false),
            (DataType::Int64, "integer", false, true),
            (DataType::Int8, "smallint", true, true),
            (DataType::Float32, "double precision", true, false),
            (DataType::Float64, "real", false, true),
            (DataType::Float64, "numeric", true, true),
            (DataType::Float64, "numeric(10,2)", false, true),
            (DataType::Float32, "numeric", true, false),
            (DataType::Int64, "numeric", true, true),
            (DataType::Int64, "numeric(10,0)", false, true),
            (DataType::Int32, "numeric(12,2)", true, false),
            (DataType::String, "timestamp(3) without time zone", false, true),
            (decimal.clone(), "numeric", true, true),
            (decimal.clone(), "numeric(10,2)", true, true),
            (decimal.clone(), "numeric(12,4)", true, false),
            (decimal.clone(), "numeric(10,1)", false, false),
            (decimal.clone(), "numeric(5,1)", false, true),
            (DataType::String, "character varying(20)", true, true),
            (DataType::String, "uuid", true, true),
            (DataType::String, "integer", false, false),
            (DataType::Bytes, "bytea", true, true),
            (DataType::Time, "time(0) without time zone", false, true),
            (DataType::Timestamp(TimestampUnit::Micro), "timestamp without time zone", true, true),
            (DataType::Timestamp(TimestampUnit::Micro), "timestamp(3) without time zone", false, true),
            (DataType::Timestamp(TimestampUnit::Milli), "timestamp with time zone", false, false),
            (DataType::TimestampLtz(TimestampUnit::Nano), "timestamp with time zone", false, true),
            (list(DataType::Int32), "integer[]", true, true),
            (list(list(DataType::Int32)), "integer[]", true, true),
            (list(DataType::Int32), "text[]", false, false),
            (list(row.clone()), "jsonb", true, true),
            (row.clone(), "jsonb", true, true),
            (row, "text", false, false),
        ] {
            assert_eq!(fits(&declared, real, TransferDirection::Written), written, "{declared} into {real}");
            assert_eq!(fits(&declared, real, TransferDirection::Read), read, "{declared} from {real}");
        }
    }

    #[test]
    fn mismatched_column_is_reported_with_both_types() {
        let table = DatabaseTable::of("plant.readings", &[("v", "numeric(5,1)")]);
        let field = |name: &str| Field::new(name, DataType::Decimal { precision: 10, scale: 2 }, true);
        let error = check(&table, &[field("v")], TransferDirection::Written).expect_err("too narrow");
        let expected = "column `v` is DECIMAL(10, 2), but in \"plant\".\"readings\" its type is \
                        numeric(5,1), expected numeric(10,2)";
        assert_eq!(error.message, expected);
        let error = check(&table, &[field("w")], TransferDirection::Written).expect_err("missing");
        assert_eq!(error.message, "\"plant\".\"readings\" has no column `w`, expected one of v");
    }
}
