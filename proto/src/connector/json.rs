//! Options of `'format' = 'json'`, which `changelog-json` and `debezium-json` share.

use super::OnError;
use super::charset::TextCharset;
use super::time_parsing::TimeParseOptions;
use serde::{Deserialize, Serialize};

/// The step `.*` in the path of [`JsonOptions::records`]: every member that is an object.
pub const ANY_MEMBER: &str = "*";

/// The options of a table in the JSON format.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct JsonOptions {
    pub on_error: OnError,
    /// `'json.timestamp-format.standard'`: how timestamps are written. Reading accepts both formats, and others.
    pub timestamps: TimestampFormat,
    #[serde(default)]
    pub spelling: TimeParseOptions,
    /// `'json.charset'`: the encoding of the input.
    #[serde(default)]
    pub charset: TextCharset,
    /// `'json.records' = '$.readings[*]'`: the path of keys to the rows. Empty: a message is a row, or an array of rows.
    #[serde(default)]
    pub records: Vec<String>,
    /// `'json.items'`: for rows that arrive as JSON arrays, the column that each array item fills. Empty: rows are JSON objects.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub items: Vec<String>,
    /// `'json.senml'`: read messages as SenML sensor records (RFC 8428), resolving their base names, times, units and values.
    #[serde(default)]
    pub senml: bool,
    /// `'json.nan'`: how to read unquoted `NaN` and `Infinity`, which are not valid JSON. `None`: as errors.
    #[serde(default)]
    pub non_finite: Option<NonFinitePolicy>,
    /// `'json.fail-on-missing-field'`: a field that is missing is an error, and not NULL.
    #[serde(default)]
    pub needs_all: bool,
}

/// How unquoted `NaN` and `Infinity` in JSON input are read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NonFinitePolicy {
    Null,
    /// Read `NaN` and `Infinity` as the corresponding FLOAT or DOUBLE value.
    Keep,
}

/// How timestamps are written in JSON.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum TimestampFormat {
    /// `2026-03-14 06:59:00.273`
    #[default]
    Sql,
    /// `2026-03-14T06:59:00.273` (followed by `Z` for TIMESTAMP_LTZ)
    Iso8601,
}
