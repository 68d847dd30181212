//! Protobuf conversions of the options of the format `csv`.

use super::enumeration::{enumeration, known};
use super::fault::{narrow, nested};
use super::generated::plan as wire;
use super::message::message;
use crate::connector::{CsvOptions, CsvReadOptions, DecimalMark, TextCharset, TimeParseOptions};

enumeration!(TextCharset as Charset: Auto, Utf8, Utf16, Utf16Le, Utf16Be, Windows1252);
enumeration!(DecimalMark: Point, Comma);

// Omit the CSV read options from the protobuf message if they are the defaults: plans of older versions lack them, and
// must re-encode to the same bytes.
message!(CsvOptions {
    on_error, delimiter, quote, escape, null_literal, comments, header, spelling: TimeParseOptions { date_order, epoch_unit },
    reading, items, escapes_formulas,
} => Csv {
    on_error: known, delimiter: narrow, quote: optional(narrow), escape: optional(narrow), null_literal, comments,
    header, date_order: optional(known), epoch_unit: optional(known), reading: or_default(nested),
    items: optional(narrow), escapes_formulas,
});
message!(CsvReadOptions as CsvReading { charset: known, find_delimiter, find_header, skip_lines, decimal: optional(known) });
