//! The columns of the table in the database: their types, whether the declared columns fit them, and how their values are read.

use super::session::{PostgresCallError, PostgresSession};
use crate::error::Error;
use crate::postgres::name::{TableName, quoted};
use ef_proto::schema::{DataType, Field, TimestampUnit};

/// The description of a column as it exists in the PostgreSQL database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DatabaseColumn {
    pub name: String,
    /// The type as PostgreSQL prints it: `numeric(10,2)`, `timestamp without time zone`, `integer[]`. For a domain, its
    /// base type.
    pub ty: String,
    pub not_null: bool,
    /// No two rows have the same value.
    pub unique: bool,
}

/// Whether a PostgreSQL table is read or written, which decides the type conversions that are lossless.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransferDirection {
    Read,
    Written,
}

const COLUMNS: &str = "SELECT a.attname::text,
    CASE t.typtype WHEN 'd' THEN format_type(t.typbasetype, t.typtypmod) ELSE format_type(a.atttypid, a.atttypmod) END,
    a.attnotnull OR c.relkind = 'v',
    EXISTS (SELECT FROM pg_index i WHERE i.indrelid = c.oid AND i.indisunique AND i.indisvalid AND i.indpred IS NULL
        AND i.indnkeyatts = 1 AND i.indkey[0] = a.attnum)
  FROM pg_class c JOIN pg_attribute a ON a.attrelid = c.oid JOIN pg_type t ON t.oid = a.atttypid
  WHERE c.oid = $1::text::regclass AND a.attnum > 0 AND NOT a.attisdropped ORDER BY a.attnum";

/// All columns of the table. Fails with the server's error if there is no such table.
pub async fn columns(session: &PostgresSession, table: &TableName) -> Result<Vec<DatabaseColumn>, PostgresCallError> {
    let rows = session.query(COLUMNS, &[&table.to_string()]).await?;
    let real = |row: &tokio_postgres::Row| DatabaseColumn {
        name: row.get(0),
        ty: row.get(1),
        not_null: row.get(2),
        unique: row.get(3),
    };
    Ok(rows.iter().map(real).collect())
}

/// Rejects a declared column that the table lacks, or whose values could not be transferred without loss.
pub fn check(
    table: &TableName,
    declared: &[Field],
    real: &[DatabaseColumn],
    way: TransferDirection,
) -> Result<(), Error> {
    for field in declared {
        let found = find(table, &field.name, real)?;
        if !fits(&field.ty, &found.ty, way) {
            let what = format!("column `{}` is {}, and {table} has {}", field.name, field.ty, found.ty);
            return Err(Error::invalid(format!("{what}, expected {}", counterpart(&field.ty))));
        }
    }
    Ok(())
}

pub fn find<'a>(table: &TableName, name: &str, real: &'a [DatabaseColumn]) -> Result<&'a DatabaseColumn, Error> {
    real.iter().find(|real| real.name == name).ok_or_else(|| {
        let names: Vec<&str> = real.iter().map(|real| real.name.as_str()).collect();
        Error::invalid(format!("{table} has no column `{name}`, expected one of {}", names.join(", ")))
    })
}

/// Splits a type into name and modifiers: `numeric(10,2)` gives `numeric` and 10, 2.
fn split(ty: &str) -> (String, Vec<i32>) {
    match ty.split_once('(').and_then(|(before, rest)| Some((before, rest.split_once(')')?))) {
        Some((before, (numbers, behind))) => {
            (format!("{before}{behind}"), numbers.split(',').filter_map(|number| number.trim().parse().ok()).collect())
        }
        None => (ty.to_owned(), vec![]),
    }
}

/// Whether values convert without loss: for writing the declared type may be the narrower one, for reading the
/// database's type. The only allowed loss is fractional seconds when a TIMESTAMP(3) is read.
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
    // Whether the database column can store this many fractional digits of a second. Checked only for writing.
    let precise = |digits: i32| !written || numbers.first().is_none_or(|real| digits <= *real);
    let timestamp = |unit: &TimestampUnit| match unit {
        TimestampUnit::Milli => precise(3),
        TimestampUnit::Micro => precise(6),
        TimestampUnit::Nano => !written,
    };
    match declared {
        DataType::Boolean => name == "boolean",
        DataType::Int8 | DataType::Int16 => integer.is_some_and(|bits| ordered(16, bits)),
        DataType::Int32 => integer.is_some_and(|bits| ordered(32, bits)),
        DataType::Int64 => integer.is_some_and(|bits| ordered(64, bits)),
        DataType::Float32 => name == "real" || written && name == "double precision",
        DataType::Float64 => name == "double precision" || !written && name == "real",
        DataType::Decimal { precision, scale } => {
            let (precision, scale) = (i32::from(*precision), i32::from(*scale));
            name == "numeric"
                && match numbers[..] {
                    [digits, places] => ordered(scale, places) && ordered(precision - scale, digits - places),
                    _ => true,
                }
        }
        DataType::String => is_text(&name),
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
                "{} of at most 6 digits",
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

/// SQL that turns these columns of a row of table `t` into an object for the JSON format. `r.*` denotes the row even if
/// a column is called `r`.
pub fn json_row(fields: &[Field]) -> String {
    let value = |field: &Field| {
        let name = quoted(&field.name);
        let bytes = |of: &str| format!("translate(encode({of}, 'base64'), E'\\n', '')");
        let value = match &field.ty {
            DataType::Bytes => bytes(&format!("t.{name}")),
            DataType::Array(_) if item(&field.ty) == Some(&DataType::Bytes) => {
                let items = format!("unnest(t.{name}) WITH ORDINALITY AS items(item, n) ORDER BY n");
                format!("CASE WHEN t.{name} IS NOT NULL THEN ARRAY(SELECT {} FROM {items}) END", bytes("item"))
            }
            DataType::TimestampLtz(_) => format!("(t.{name} AT TIME ZONE 'UTC')::text || 'Z'"),
            DataType::String | DataType::Timestamp(_) | DataType::Date | DataType::Time => format!("t.{name}::text"),
            _ => format!("t.{name}"),
        };
        format!("{value} AS {name}")
    };
    let values: Vec<String> = fields.iter().map(value).collect();
    format!("(SELECT row_to_json(r.*)::text FROM (SELECT {}) r)", values.join(", "))
}

/// SQL that casts a string value (`$1`) to the column's type, so that an index on it can be used. Type modifiers are
/// omitted, because they would truncate the value.
pub fn from_text(text: &str, declared: Option<&DataType>, real: &str) -> String {
    if declared == Some(&DataType::Bytes) {
        return format!("decode({text}, 'base64')");
    }
    match split(real).0.as_str() {
        "character" => format!("{text}::bpchar"),
        "smallint" | "integer" => format!("{text}::bigint"),
        name => format!("{text}::{name}"),
    }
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
            (DataType::Float64, "numeric", false, false),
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
        let table = TableName::parse("plant.readings").expect("a name");
        let real = [DatabaseColumn { name: "v".into(), ty: "numeric(5,1)".into(), not_null: false, unique: false }];
        let field = |name: &str| Field::new(name, DataType::Decimal { precision: 10, scale: 2 }, true);
        let error = check(&table, &[field("v")], &real, TransferDirection::Written).expect_err("too narrow");
        let expected =
            "column `v` is DECIMAL(10, 2), and \"plant\".\"readings\" has numeric(5,1), expected numeric(10,2)";
        assert_eq!(error.message, expected);
        let error = check(&table, &[field("w")], &real, TransferDirection::Written).expect_err("missing");
        assert_eq!(error.message, "\"plant\".\"readings\" has no column `w`, expected one of v");
    }
}
