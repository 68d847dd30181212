//! Reads CSV fields that are not in the standard notation of their type (such as `12,5`), and fields that hold several values.

use super::super::column::{DecoderColumn, ValueBuffers, pay_nulls};
use super::super::scalar;
use super::layout::{is_number, is_text};
use super::number::{self, NormalizedNumber};
use super::units::is_unit;
use ef_proto::connector::{CsvOptions, DecimalMark};

/// The result of reading a CSV field that is not in the standard notation of its type.
pub(super) enum CsvCellResult {
    Read,
    Null,
    /// The field cannot be read. Holds a hint for the error message, if there is one.
    Bad(Option<String>),
}

/// Words that often mean a missing value. They are only mentioned in error messages: the user decides which one is NULL.
const NULL_WORDS: [&str; 9] = ["null", "na", "n/a", "#n/a", "none", "nil", "-", "--", "?"];

pub(crate) fn is_null_word(text: &str) -> bool {
    NULL_WORDS.iter().any(|word| word.eq_ignore_ascii_case(text))
}

/// Reads a CSV field that is not in the standard notation of its type, such as `12,5`. If it cannot be read, the column
/// is unchanged.
#[cold]
pub(super) fn other_cell(
    column: &mut DecoderColumn,
    text: &[u8],
    decimal: Option<DecimalMark>,
    options: &CsvOptions,
) -> CsvCellResult {
    if is_text(&column.ty) {
        return CsvCellResult::Bad(None);
    }

    let word = text.trim_ascii();
    if word.is_empty() {
        return CsvCellResult::Null;
    }

    if is_number(&column.ty) {
        if decimal == Some(DecimalMark::Comma) && comma_number(column, word) {
            return CsvCellResult::Read;
        }

        match number::respelled(word, decimal) {
            NormalizedNumber::Plain(text) if scalar::append(column, &text) => return CsvCellResult::Read,
            NormalizedNumber::Ambiguous => {
                let hint = "the number's separator may be a decimal or a thousands separator: set \
                 'csv.decimal-separator' to '.' or ','";
                return CsvCellResult::Bad(Some(hint.into()));
            }
            NormalizedNumber::No if matches!(number::respelled(word, None), NormalizedNumber::Plain(_)) => {
                let mark = if decimal == Some(DecimalMark::Comma) { ',' } else { '.' };
                return CsvCellResult::Bad(Some(format!(
                    "other numbers in the file have the decimal separator '{mark}'"
                )));
            }
            _ => {}
        }

        let parts = std::str::from_utf8(word).ok().and_then(|word| word.rsplit_once([' ', '\u{a0}']));
        if let Some((value, unit)) = parts
            && is_unit(unit)
            && !matches!(number::respelled(value.as_bytes(), decimal), NormalizedNumber::No)
        {
            let hint =
                "a unit may change from row to row: export the numbers without their unit, or declare a STRING column";
            return CsvCellResult::Bad(Some(hint.into()));
        }
    }

    let word = String::from_utf8_lossy(word);
    let null = options.null_literal.is_none() && is_null_word(&word);
    CsvCellResult::Bad(null.then(|| format!("if this text means NULL, set 'csv.null-literal' to '{word}'")))
}

/// Reads an ARRAY or a ROW from a CSV field whose scalar values are separated by `mark`. Returns false, leaving the
/// column unchanged, if that fails.
pub(super) fn parts(column: &mut DecoderColumn, text: &[u8], mark: u8) -> bool {
    let len = column.len;
    let one = |column: &mut DecoderColumn, text: &[u8]| {
        let is_null = text.is_empty() && !is_text(&column.ty);
        if is_null {
            column.nulls(1);
        }
        is_null || scalar::append(column, text)
    };

    let mut pieces = text.split(|b| *b == mark);
    let fits = match &mut column.values {
        ValueBuffers::Array { offsets, items } => {
            let fits = text.is_empty() || pieces.all(|text| one(items, text));
            offsets.push(items.len as i32);
            fits
        }
        ValueBuffers::Row { fields, owed, .. } => {
            pay_nulls(fields, owed);
            let fits = fields.iter_mut().all(|field| one(field, pieces.next().unwrap_or_default()));
            fits && pieces.next().is_none()
        }
        _ => false,
    };

    column.valid();
    if !fits {
        column.truncate(len);
    }
    fits
}

/// Reads a number with a decimal comma and no other special character.
fn comma_number(column: &mut DecoderColumn, word: &[u8]) -> bool {
    let mut plain = [0; 32];
    let Some(plain) = plain.get_mut(..word.len()).filter(|_| !word.contains(&b'.')) else { return false };
    plain.copy_from_slice(word);
    if let Some(comma) = memchr::memchr(b',', word) {
        plain[comma] = b'.';
    }
    scalar::append(column, plain)
}
