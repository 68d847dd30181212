//! Options of `'format' = 'csv'`.

use super::OnError;
use super::charset::TextCharset;
use super::time_parsing::TimeParseOptions;
use serde::{Deserialize, Serialize};

/// The options of a table in the CSV format.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct CsvOptions {
    pub on_error: OnError,
    pub delimiter: u8,
    pub quote: Option<u8>,
    pub escape: Option<u8>,
    /// `'csv.null-literal'`; an empty unquoted field of a non-string column is NULL anyway.
    pub null_literal: Option<String>,
    /// `'csv.allow-comments'`: lines that start with `#` are skipped.
    pub comments: bool,
    /// `'csv.header'`: each file has a header line, by which sources match the columns. Default false.
    pub header: bool,
    #[serde(default)]
    pub reading: CsvReadOptions,
    #[serde(default)]
    pub spelling: TimeParseOptions,
    /// `'csv.array-element-delimiter'`: separates the values of an ARRAY or a ROW. `None` means `;`.
    #[serde(default)]
    pub items: Option<u8>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub escapes_formulas: bool,
}

/// The CSV options of a table that sets none.
impl Default for CsvOptions {
    fn default() -> CsvOptions {
        CsvOptions {
            on_error: OnError::Fail,
            delimiter: b',',
            quote: Some(b'"'),
            escape: None,
            null_literal: None,
            comments: false,
            header: false,
            reading: CsvReadOptions::default(),
            spelling: TimeParseOptions::default(),
            items: None,
            escapes_formulas: false,
        }
    }
}

/// CSV options that apply only to reading, such as the encoding and header detection. The default value reads as older
/// EdgeFlow versions did.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CsvReadOptions {
    /// `'csv.charset'`: the character encoding of the input.
    pub charset: TextCharset,
    /// True if `'csv.field-delimiter'` is not set. The delimiter is then detected in the file, with a comma tried first.
    pub find_delimiter: bool,
    /// True if `'csv.header'` is not set. A first line that contains the table's column names is then treated as a header.
    pub find_header: bool,
    /// `'csv.skip-lines'`: lines to skip at the beginning of each file.
    pub skip_lines: u32,
    /// `'csv.decimal-separator'`. None: detected in the numbers of the file.
    pub decimal: Option<DecimalMark>,
}

/// The decimal separator of numbers in CSV: a point or a comma. Whichever is not chosen is the thousands separator.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DecimalMark {
    Point,
    Comma,
}
