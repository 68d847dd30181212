//! The kinds of arguments that a built-in function accepts. Kinds are bit flags: `TEXT | TIME` accepts strings and
//! times. An untyped NULL is accepted wherever its type follows from the kind.

use crate::schema::DataType;

pub const ANY: u32 = 1;
pub const TEXT: u32 = 1 << 1;
/// An argument that is a string, or a number, which is converted to a string.
pub const DIGITS: u32 = 1 << 2;
/// An argument that is a string, or any scalar value, which is converted to a string.
pub const WORDS: u32 = 1 << 3;
/// An argument that is a regular expression.
pub const REGEX: u32 = 1 << 4;
/// An argument that is a date format pattern, such as `yyyy-MM-dd`.
pub const DATES: u32 = 1 << 5;
/// An argument of an integer type: TINYINT, SMALLINT, INT or BIGINT.
pub const WHOLE: u32 = 1 << 6;
pub const NUMBER: u32 = 1 << 7;
pub const BYTES: u32 = 1 << 8;
pub const BOOLEAN: u32 = 1 << 9;
/// DATE, TIME, TIMESTAMP or TIMESTAMP_LTZ.
pub const TIME: u32 = 1 << 10;
pub const INTERVAL: u32 = 1 << 11;
pub const ARRAY: u32 = 1 << 12;
pub const MAP: u32 = 1 << 13;
pub const ROW: u32 = 1 << 14;
/// An argument that is an array of strings.
pub const TEXTS: u32 = 1 << 15;
/// An argument that is a DOUBLE or an array of DOUBLEs, such as the fractions of PERCENTILE.
pub const SHARES: u32 = 1 << 16;
/// Any value that can be written as JSON. Map keys must be strings.
pub const JSON: u32 = 1 << 17;
/// A value of the item type of the preceding array argument.
pub const ITEM: u32 = 1 << 18;
/// A value of the key type of the preceding map argument.
pub const KEY: u32 = 1 << 19;
/// An operand of integer or decimal arithmetic. An integer that is combined with a decimal counts as a decimal with as
/// many digits as its type holds.
pub const EXACT: u32 = 1 << 20;
/// All arguments with this flag must have the same type, whether they are scalars, arrays or maps.
pub const SAME: u32 = 1 << 21;
pub const SAME_ARRAYS: u32 = 1 << 22;
pub const SAME_MAPS: u32 = 1 << 23;
/// An array of FLOAT or DOUBLE. Arrays of other numbers are converted to DOUBLE.
pub const WAVEFORM: u32 = 1 << 24;
/// A DOUBLE. Other numbers are converted to it.
pub const DOUBLE: u32 = 1 << 25;

pub(super) const TEXTUAL: u32 = TEXT | DIGITS | WORDS | REGEX | DATES;
pub const SAME_TYPE: u32 = SAME | SAME_ARRAYS | SAME_MAPS;

/// The argument is optional.
pub const OPT: u32 = 1 << 30;
/// The argument may be repeated any number of times. The trailing arguments with this flag repeat as a group.
pub const MANY: u32 = 1 << 31;

/// The bit set of all argument kinds that accept values of this type.
pub fn of(ty: &DataType) -> u32 {
    let json = if writes(ty) { JSON } else { 0 };
    let any = ANY | ITEM | KEY | EXACT | SAME | json;
    any | match ty {
        DataType::Null => TEXTUAL | WHOLE | NUMBER | BYTES | DOUBLE,
        DataType::Boolean => BOOLEAN,
        DataType::Int8 | DataType::Int16 | DataType::Int32 | DataType::Int64 => WHOLE | NUMBER,
        DataType::Float64 => NUMBER | SHARES | DOUBLE,
        DataType::Float32 | DataType::Decimal { .. } => NUMBER,
        DataType::String => TEXTUAL,
        DataType::Bytes => BYTES,
        DataType::Date | DataType::Time | DataType::Timestamp(_) | DataType::TimestampLtz(_) => TIME,
        DataType::Interval => INTERVAL,
        DataType::Row(_) => ROW,
        DataType::Map(..) => MAP | SAME_MAPS,
        DataType::Array(item) => {
            let of_items = match **item {
                DataType::String | DataType::Null => TEXTS,
                DataType::Float64 => SHARES | WAVEFORM,
                DataType::Float32 => WAVEFORM,
                _ => 0,
            };
            ARRAY | SAME_ARRAYS | of_items
        }
    }
}

fn writes(ty: &DataType) -> bool {
    match ty {
        DataType::Interval => false,
        DataType::Row(fields) => fields.iter().all(|field| writes(&field.ty)),
        DataType::Array(item) => writes(item),
        DataType::Map(key, value) => **key == DataType::String && writes(value),
        _ => true,
    }
}
