//! The options that the lookup tables of several connectors parse alike.

use ef_formats::options as format_options;
use ef_proto::connector::{JsonOptions, OnError, OptionError, OptionSpec, TableFormat, TableOptions};
use ef_proto::schema::Schema;

pub const FORMAT: OptionSpec = format_options::FORMAT.accepting("'json' (for a table that is looked up)");

/// Parses a lookup table's JSON format options. An undecodable response always fails the lookup; it cannot be skipped.
pub fn parse_json_format(options: &mut TableOptions, physical: &Schema) -> Result<TableFormat, OptionError> {
    match FORMAT.peek(options) {
        Some("json") => {}
        Some(other) => return Err(FORMAT.unaccepted(options, other)),
        None => return Err(FORMAT.missing(options)),
    }
    let format = format_options::source(options, physical)?;
    if let TableFormat::Json(JsonOptions { on_error: OnError::Null | OnError::Skip, .. }) = format {
        let what = "option 'json.ignore-parse-errors': found 'true', expected 'false' (for a table that is looked up)";
        return Err(options.error("json.ignore-parse-errors", what.into()));
    }
    Ok(format)
}

/// Consumes the options that apply to writing. The same table may also be written, and the sink's parser checks them.
pub fn skip_sink_options(options: &mut TableOptions) {
    options.with_prefix("sink.");
    for key in ["ttl", "stream.maxlen", "method"] {
        options.take(key);
    }
}
