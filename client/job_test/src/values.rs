//! Converts between the values of test files and SQL values, with the format `json`. A value that has passed through
//! its column's type has one spelling, so equal values are equal strings.

use crate::report::{TestError, TestResult};
use arrow_array::RecordBatch;
use ef_proto::connector::{JsonOptions, NonFinitePolicy, TableFormat};
use ef_proto::schema::{DataType, Field, Schema, TimestampUnit};
use ef_worker::error::{Error, ErrorContext, Result};
use ef_worker::format::encode::{RowEncoder, encoder};
use ef_worker::format::{self, RowDecoder};
use serde_json::value::RawValue;
use serde_json::{Map, Value};
use std::collections::BTreeMap;

/// The JSON of each column of a row, by name.
pub type PrintedRow = BTreeMap<String, String>;

type ScalarCheck = fn(&DataType, &Value) -> TestResult;

/// Converts rows of one schema. Every column may be NULL.
pub struct RowCodec {
    schema: Schema,
    decoder: Box<dyn RowDecoder>,
}

impl RowCodec {
    pub fn new(fields: &[Field]) -> Result<RowCodec> {
        let schema = make_nullable(fields);
        let options = JsonOptions { non_finite: Some(NonFinitePolicy::Keep), ..JsonOptions::default() };
        Ok(RowCodec { decoder: format::decoder(&TableFormat::Json(options), &schema)?, schema })
    }

    /// Ignores the keys that are not columns.
    pub fn decode_row(&mut self, row: &Map<String, Value>) -> Result<RecordBatch> {
        let columns: BTreeMap<&str, Option<&Value>> =
            self.schema.fields.iter().map(|field| (field.name.as_str(), row.get(&field.name))).collect();
        let json = serde_json::to_vec(&columns).expect("plain data");

        self.decoder
            .decode_record(&json, &mut Default::default())
            .map_err(|error| Error::invalid(error.to_string()))?;
        self.decoder.take()
    }

    /// Decodes a row that the user has written.
    pub fn check_row(&mut self, row: &Map<String, Value>) -> TestResult<RecordBatch> {
        check_fields(&self.schema.fields, row, check_spelling)?;
        self.decode_row(row).map_err(TestError::invalid)
    }

    /// Also refuses values that their columns would round, because that would hide a job's loss of precision.
    pub fn check_expected_row(&mut self, row: &Map<String, Value>) -> TestResult<RecordBatch> {
        let batch = self.check_row(row)?;
        check_fields(&self.schema.fields, row, check_precision)?;
        Ok(batch)
    }
}

pub struct RowPrinter(Box<dyn RowEncoder>);

impl RowPrinter {
    pub fn new(fields: &[Field]) -> Result<RowPrinter> {
        encoder(&TableFormat::Json(JsonOptions::default()), &make_nullable(fields), false).map(RowPrinter)
    }

    pub fn print_row(&mut self, batch: &RecordBatch, row: usize) -> Result<PrintedRow> {
        let mut json = Vec::new();
        self.0.encode(&batch.slice(row, 1), &mut json)?;

        let columns: BTreeMap<String, &RawValue> = serde_json::from_slice(&json).internal(|| "a printed row".into())?;
        Ok(columns.into_iter().map(|(name, value)| (name, value.get().to_owned())).collect())
    }
}

pub fn make_nullable(fields: &[Field]) -> Schema {
    Schema::new(fields.iter().map(|field| Field { nullable: true, ..field.clone() }).collect())
}

pub fn expect_object(row: &Value) -> TestResult<&Map<String, Value>> {
    row.as_object().ok_or_else(|| TestError::invalid(format!("found {row}, expected a row such as {{column: value}}")))
}

/// Writes a row as an object, with its columns in the order of `fields`.
pub fn format_row(row: &PrintedRow, fields: &[Field]) -> Box<RawValue> {
    let mut columns: Vec<_> = row.iter().collect();
    columns.sort_by_key(|(name, _)| fields.iter().position(|field| field.name == **name));

    let members: Vec<String> =
        columns.iter().map(|(name, json)| format!("{}: {json}", Value::from(&name[..]))).collect();
    RawValue::from_string(format!("{{{}}}", members.join(", "))).expect("its members are JSON")
}

/// A string as it is, and any other value as JSON.
pub fn spell_value(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), String::from)
}

pub fn format_time(time_ms: i64) -> String {
    let time = chrono::DateTime::from_timestamp_millis(time_ms);
    time.map_or_else(|| time_ms.to_string(), |time| time.to_rfc3339_opts(chrono::SecondsFormat::AutoSi, true))
}

/// Refuses unknown columns, and leaves the values to the format.
pub fn check_column_names(fields: &[Field], row: &Value) -> TestResult {
    check_fields(fields, expect_object(row)?, |_, _| Ok(()))
}

/// Refuses unknown columns, which the format would ignore.
fn check_fields(fields: &[Field], row: &Map<String, Value>, check: ScalarCheck) -> TestResult {
    for (name, value) in row {
        let field = fields.iter().find(|field| field.name == *name);
        let field = field.ok_or_else(|| TestError::unknown("column", name, fields.iter().map(|field| &field.name)))?;
        check_value(&field.ty, value, check).map_err(|error| error.within(format!("column `{name}`")))?;
    }
    Ok(())
}

fn check_value(ty: &DataType, value: &Value, check: ScalarCheck) -> TestResult {
    match (ty, value) {
        (DataType::Row(fields), Value::Object(row)) => check_fields(fields, row, check),
        (DataType::Array(item), Value::Array(items)) => items.iter().try_for_each(|it| check_value(item, it, check)),
        (DataType::Map(_, item), Value::Object(map)) => map.values().try_for_each(|it| check_value(item, it, check)),
        _ => check(ty, value),
    }
}

fn check_precision(ty: &DataType, value: &Value) -> TestResult {
    let places = match ty {
        DataType::Decimal { scale, .. } => i64::from(*scale),
        DataType::Timestamp(unit) | DataType::TimestampLtz(unit) => match unit {
            TimestampUnit::Milli => 3,
            TimestampUnit::Micro => 6,
            TimestampUnit::Nano => 9,
        },
        _ => return Ok(()),
    };

    // A date may have dots too.
    let text = spell_value(value);
    let seconds = text.split(':').nth(2).unwrap_or_default();
    if count_decimal_places(if ty.is_timestamp() { seconds } else { text.as_str() }) > places.max(0) {
        return Err(TestError::invalid(format!("found {value}, but the job's column has {places} decimal places")));
    }
    Ok(())
}

/// Ignores trailing zeros, and what follows the number, such as a time zone.
fn count_decimal_places(number: &str) -> i64 {
    let (mantissa, exponent) = number.split_once(['e', 'E']).unwrap_or((number, "0"));
    let fraction = mantissa.split_once('.').map_or("", |(_, fraction)| fraction);
    let digits: String = fraction.chars().take_while(char::is_ascii_digit).collect();
    digits.trim_end_matches('0').len() as i64 - i64::from(exponent.parse::<i32>().unwrap_or(0))
}

/// Refuses values whose spelling YAML may have changed, such as the string `1.10`.
fn check_spelling(ty: &DataType, value: &Value) -> TestResult {
    match (ty, value) {
        (DataType::String, Value::Number(_) | Value::Bool(_)) => {
            Err(TestError::invalid(format!("found {value}, expected a STRING; write it in quotes")))
        }
        (DataType::Decimal { .. }, Value::Number(number)) if number.is_f64() && may_be_rounded(number) => {
            Err(TestError::invalid(format!("write a DECIMAL with more than {} digits in quotes", f64::DIGITS)))
        }
        _ => Ok(()),
    }
}

fn may_be_rounded(number: &serde_json::Number) -> bool {
    let scientific = format!("{:e}", number.as_f64().unwrap_or_default());
    let mantissa = scientific.chars().take_while(|character| *character != 'e');
    mantissa.filter(char::is_ascii_digit).count() > f64::DIGITS as usize
}
