//! Describes and parses the options of `json` and of the formats that contain JSON.

use super::charset::{CHARSET, charset};
use super::common::{IGNORE_ERRORS, on_error};
use super::time_parsing::{DATE_ORDER, EPOCH_UNIT, spelling};
use ef_proto::connector::ANY_MEMBER;
use ef_proto::connector::JsonOptions;
use ef_proto::connector::NonFinitePolicy;
use ef_proto::connector::OptionSpec;
use ef_proto::connector::TextCharset;
use ef_proto::connector::TimestampFormat;
use ef_proto::connector::{OptionError, TableOptions};
use ef_proto::schema::Schema;

pub(super) const TIMESTAMPS: OptionSpec = OptionSpec::new(
    "timestamp-format.standard",
    "'SQL' or 'ISO-8601'",
    "How timestamps are written: as 2026-03-14 07:00:00 (SQL) or 2026-03-14T07:00:00 (ISO-8601); a source \
     accepts both.",
)
.or("SQL");
pub(super) const FAIL_ON_MISSING: OptionSpec = OptionSpec::new(
    "fail-on-missing-field",
    OptionSpec::FLAG,
    "A record that lacks a field for any column of the table is an error.",
)
.or("false");
const PLAIN_DECIMALS: OptionSpec = OptionSpec::new(
    "encode.decimal-as-plain-number",
    OptionSpec::FLAG,
    "Has no effect: decimals never have an exponent.",
)
.or("true");
const RECORDS: OptionSpec = OptionSpec::new(
    "records",
    "a path like '$.readings[*]' or '$.*'",
    "JSON path to the rows within a message; if unset, the message is a row, or an array of rows.",
);
const ITEMS: OptionSpec = OptionSpec::new(
    "items",
    "names of columns like 'ts, value'",
    "For rows that are JSON arrays: the column for each array item, in order; an empty name skips an item.",
);
const SENML: OptionSpec = OptionSpec::new("senml", OptionSpec::FLAG, "Reads SenML packs (RFC 8428).").or("false");
const NAN: OptionSpec = OptionSpec::new(
    "nan",
    "'fail', 'null' or 'keep'",
    "How an unquoted NaN or Infinity in JSON is read: as an error, as NULL, or as that floating-point value.",
)
.or("fail");

/// All options of the format, without the format's prefix.
pub const OPTIONS: &[&OptionSpec] = &[
    &IGNORE_ERRORS,
    &FAIL_ON_MISSING,
    &RECORDS,
    &ITEMS,
    &SENML,
    &NAN,
    &PLAIN_DECIMALS,
    &CHARSET,
    &DATE_ORDER,
    &EPOCH_UNIT,
    &TIMESTAMPS,
];
/// All options of `changelog-json`, without the format's prefix.
pub const CHANGELOG_OPTIONS: &[&OptionSpec] = &[
    &mark_unused(IGNORE_ERRORS),
    &mark_unused(FAIL_ON_MISSING),
    &OptionSpec::new(CHARSET.name, "'auto' or 'utf-8'", "Has no effect, because a sink always writes UTF-8.")
        .or("auto"),
    &mark_unused(DATE_ORDER),
    &mark_unused(EPOCH_UNIT),
    &TIMESTAMPS,
];

/// Describes an option for reading as `changelog-json` has it.
const fn mark_unused(option: OptionSpec) -> OptionSpec {
    let help = "Accepted, but has no effect, because this format cannot be read.";
    OptionSpec { default: option.default, ..OptionSpec::new(option.name, option.accepts, help) }
}

/// Parses the JSON options. `format` is the format's name, which prefixes its options.
pub(super) fn json(options: &mut TableOptions, format: &str) -> Result<JsonOptions, OptionError> {
    let on_error = on_error(options, format)?;
    let timestamps = TIMESTAMPS
        .of_format(format)
        .choice(options, [("SQL", TimestampFormat::Sql), ("ISO-8601", TimestampFormat::Iso8601)])?;
    let needs_all = FAIL_ON_MISSING.of_format(format).flag(options)?;

    let json = JsonOptions {
        on_error,
        timestamps,
        spelling: spelling(options, format)?,
        charset: charset(options, format)?,
        needs_all,
        ..JsonOptions::default()
    };

    // Only plain `json` has options for the structure of a message. The changelog formats have a fixed structure.
    if format == "json" {
        PLAIN_DECIMALS.of_format(format).flag(options)?;
        form(options, json)
    } else {
        Ok(json)
    }
}

/// Returns the name of an option that is set and only affects reading. A sink table rejects such an option.
pub(super) fn find_read_only_option(json: &JsonOptions) -> Option<&'static str> {
    match json {
        JsonOptions { charset, .. } if !matches!(charset, TextCharset::Auto | TextCharset::Utf8) => Some(CHARSET.name),
        JsonOptions { records, .. } if !records.is_empty() => Some(RECORDS.name),
        JsonOptions { items, .. } if !items.is_empty() => Some(ITEMS.name),
        JsonOptions { senml: true, .. } => Some(SENML.name),
        _ => None,
    }
}

/// Rejects a name in `'json.items'` that is not a column, or occurs twice.
pub(super) fn check_items(options: &mut TableOptions, json: &JsonOptions, schema: &Schema) -> Result<(), OptionError> {
    for (at, name) in json.items.iter().enumerate().filter(|(_, name)| !name.is_empty()) {
        if schema.index_of(name).is_none() || json.items[..at].contains(name) {
            let what = format!("option 'json.items': found `{name}`, expected columns of the table, each once");
            return Err(ITEMS.of_format("json").error(options, what));
        }
    }
    Ok(())
}

/// Parses the options that describe the structure of a message.
fn form(options: &mut TableOptions, json: JsonOptions) -> Result<JsonOptions, OptionError> {
    let own = |option: OptionSpec| option.of_format("json");
    let records = own(RECORDS).read(options, path)?.unwrap_or_default();
    let senml = own(SENML).flag(options)?;
    if senml && !records.is_empty() {
        let what = "option 'json.senml' is 'true' and 'json.records' is set; remove one of them: a SenML pack is \
         already an array of records";
        return Err(own(SENML).error(options, what));
    }

    let name = |name: &str| name.trim().trim_matches('`').to_owned();
    let items: Vec<String> =
        own(ITEMS).read(options, |text| Some(text.split(',').map(name).collect()))?.unwrap_or_default();
    if senml && !items.is_empty() {
        let what = "option 'json.senml' is 'true' and 'json.items' is set; remove one of them: a SenML record is an \
         object, not an array";
        return Err(own(SENML).error(options, what));
    }

    let words = [("fail", None), ("null", Some(NonFinitePolicy::Null)), ("keep", Some(NonFinitePolicy::Keep))];
    Ok(JsonOptions { records, items, senml, non_finite: own(NAN).choice(options, words)?, ..json })
}

/// Splits a JSON path like `$.plant['line 1'].readings[*]` into its keys. `[*]` is ignored, because the decoder
/// iterates over every array on the path anyway.
fn path(text: &str) -> Option<Vec<String>> {
    let mut rest = text.trim().strip_prefix('$')?;
    let mut keys = Vec::new();
    while !rest.is_empty() {
        if let Some(behind) = rest.strip_prefix("[*]") {
            rest = behind;
            continue;
        }

        let (key, behind) = match rest.strip_prefix("['") {
            Some(quoted) => quoted.split_once("']")?,
            None => {
                let named = rest.strip_prefix('.')?;
                named.split_at(named.find(['.', '[']).unwrap_or(named.len()))
            }
        };

        let is_wildcard = key == ANY_MEMBER && rest.starts_with('.');
        if !is_wildcard && (key.is_empty() || key.contains(['*', '?', '\''])) {
            return None;
        }

        keys.push(key.to_owned());
        rest = behind;
    }
    Some(keys)
}
