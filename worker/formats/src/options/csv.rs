//! Describes and parses the options of `csv`.

use super::charset::{CHARSET, charset};
use super::common::{FORMAT, IGNORE_ERRORS, on_error};
use super::time_parsing::{DATE_ORDER, EPOCH_UNIT, spelling};
use ef_proto::connector::CsvOptions;
use ef_proto::connector::CsvReadOptions;
use ef_proto::connector::DecimalMark;
use ef_proto::connector::TextCharset;
use ef_proto::connector::{OptionError, TableOptions};
use ef_proto::connector::{OptionSpec, units};
use ef_proto::schema::{DataType, Schema};

const CHARACTER: &str = "one ASCII character, or '\\t'";

const HEADER: OptionSpec = OptionSpec::new(
    "header",
    OptionSpec::FLAG,
    "Whether each file has a header line with the column names; if unset, a source detects it and a sink \
     writes none.",
);
const DELIMITER: OptionSpec = OptionSpec::new(
    "field-delimiter",
    CHARACTER,
    "Character between fields; if unset, a source detects it and a sink writes a comma.",
);
const DECIMAL: OptionSpec = OptionSpec::new(
    "decimal-separator",
    "'.' or ','",
    "Decimal separator of numbers; if unset, it is detected from the data.",
);
const SKIP_LINES: OptionSpec = OptionSpec::new(
    "skip-lines",
    "a number of lines like '2'",
    "Number of lines to skip at the beginning of each file.",
)
.or("0");
const NULL_LITERAL: OptionSpec = OptionSpec::new("null-literal", OptionSpec::TEXT, "Text that stands for NULL.");
const QUOTE: OptionSpec = OptionSpec::new("quote-character", CHARACTER, "Character around fields.").or("\"");
const DISABLE_QUOTE: OptionSpec = OptionSpec::new(
    "disable-quote-character",
    OptionSpec::FLAG,
    "Disables quoting of fields, which lets several subtasks read one large file.",
)
.or("false");
const ESCAPE: OptionSpec =
    OptionSpec::new("escape-character", CHARACTER, "Character that escapes the character after it.");
const ITEMS: OptionSpec =
    OptionSpec::new("array-element-delimiter", CHARACTER, "Character between the items of an ARRAY or ROW column.")
        .or(";");
const COMMENTS: OptionSpec =
    OptionSpec::new("allow-comments", OptionSpec::FLAG, "Lines that begin with # are skipped.").or("false");

const ESCAPE_FORMULAS: OptionSpec = OptionSpec::new(
    "escape-formulas",
    OptionSpec::FLAG,
    "A sink puts an apostrophe before a string that begins with =, +, - or @, so that spreadsheets do not evaluate it.",
)
.or("false");

/// All options of the format, without the format's prefix.
pub const OPTIONS: &[&OptionSpec] = &[
    &HEADER,
    &DELIMITER,
    &DECIMAL,
    &CHARSET,
    &DATE_ORDER,
    &EPOCH_UNIT,
    &SKIP_LINES,
    &NULL_LITERAL,
    &QUOTE,
    &DISABLE_QUOTE,
    &ESCAPE,
    &ITEMS,
    &COMMENTS,
    &ESCAPE_FORMULAS,
    &IGNORE_ERRORS,
];

/// Whether a table is being used as a source or as a sink.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TableUsage {
    Read,
    Written,
}

pub(super) fn csv(options: &mut TableOptions, schema: &Schema, usage: TableUsage) -> Result<CsvOptions, OptionError> {
    let own = |option: OptionSpec| option.of_format("csv");
    let on_error = on_error(options, "csv")?;
    let given = own(DELIMITER).read(options, byte)?;
    let delimiter = given.unwrap_or(b',');
    let has_quote = own(QUOTE).peek(options).is_some();
    let mut quote = own(QUOTE).read(options, byte)?;

    if own(DISABLE_QUOTE).flag(options)? {
        if has_quote {
            let what = "option 'csv.quote-character' is set and 'csv.disable-quote-character' is 'true'; remove one of \
             the two options";
            return Err(own(QUOTE).error(options, what));
        }
        quote = None;
    }

    let escape = own(ESCAPE).read(options, byte)?;
    for (option, other) in [(own(QUOTE), quote), (own(ESCAPE), escape)] {
        if other == Some(delimiter) {
            let what = format!(
                "option '{}' is the same character as the field delimiter; choose another character",
                option.name
            );
            return Err(option.error(options, what));
        }
    }

    let null_literal = own(NULL_LITERAL).take(options);
    let comments = own(COMMENTS).flag(options)?;
    let header = own(HEADER).read(options, units::parse_boolean)?;
    let found = CsvReadOptions {
        charset: charset(options, "csv")?,
        find_delimiter: given.is_none(),
        find_header: header.is_none(),
        skip_lines: own(SKIP_LINES).number(options)?,
        decimal: own(DECIMAL).read(options, |text| match text.trim() {
            "." => Some(DecimalMark::Point),
            "," => Some(DecimalMark::Comma),
            _ => None,
        })?,
    };

    let reading = match usage {
        TableUsage::Read => found,
        TableUsage::Written => {
            let text = found.charset;
            let marks = found.decimal;
            for (option, refused) in [
                (own(CHARSET), !matches!(text, TextCharset::Auto | TextCharset::Utf8)),
                (own(DECIMAL), marks == Some(DecimalMark::Comma)),
            ] {
                if refused {
                    let what = format!(
                        "option '{}' is for tables that are read; files are written in UTF-8 with a decimal point",
                        option.name
                    );
                    return Err(option.error(options, what));
                }
            }
            CsvReadOptions::default()
        }
    };

    let spelling = spelling(options, "csv")?;
    let items = own(ITEMS).given(options, byte)?;
    for field in &schema.fields {
        if !csv_holds(&field.ty) {
            let what =
                format!("option 'format': 'csv' cannot hold column `{}` of type {}; use 'json'", field.name, field.ty);
            return Err(FORMAT.error(options, what));
        }
    }

    let header = header.unwrap_or(false);
    let escapes_formulas = own(ESCAPE_FORMULAS).flag(options)?;
    Ok(CsvOptions {
        on_error,
        delimiter,
        quote,
        escape,
        null_literal,
        comments,
        header,
        reading,
        spelling,
        items,
        escapes_formulas,
    })
}

/// Whether CSV can represent the type: scalars, and arrays and rows of scalars.
fn csv_holds(ty: &DataType) -> bool {
    match ty {
        DataType::Row(fields) => fields.iter().all(|field| !field.ty.is_nested()),
        DataType::Array(item) => !item.is_nested(),
        ty => !ty.is_nested(),
    }
}

/// Parses one ASCII character, or an escape like `\t`.
fn byte(text: &str) -> Option<u8> {
    match text.as_bytes() {
        b"\\t" => Some(b'\t'),
        b"\\\\" => Some(b'\\'),
        [b] if b.is_ascii() && *b != b'\n' && *b != b'\r' => Some(*b),
        _ => None,
    }
}
