//! The SQL values that a process table function receives and emits.
//!
//! A row is its values in order. A value is its length in bytes (u32, or `u32::MAX` for NULL), then its bytes. Numbers
//! are little endian, and an array is its numbers one after another.

use std::ops::{Add, Sub};

/// The length that marks a NULL.
pub const NULL_LENGTH: u32 = u32::MAX;

/// A SQL DATE, as days since 1970-01-01.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Date(pub i32);

/// A SQL TIMESTAMP(3), as milliseconds since 1970-01-01 00:00.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Timestamp(pub i64);

/// A SQL TIMESTAMP_LTZ(3), as milliseconds since 1970-01-01 00:00 UTC.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct TimestampLtz(pub i64);

/// A SQL INTERVAL of days or less, in milliseconds. It can be an argument of a process table function, but no column.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Interval(pub i64);

impl Add<Interval> for Timestamp {
    type Output = Timestamp;

    fn add(self, interval: Interval) -> Timestamp {
        Timestamp(self.0.saturating_add(interval.0))
    }
}

impl Sub for Timestamp {
    type Output = Interval;

    fn sub(self, earlier: Timestamp) -> Interval {
        Interval(self.0.saturating_sub(earlier.0))
    }
}

/// A Rust type that stands for a SQL type.
pub trait Value: Sized {
    const SQL_TYPE: &'static str;

    /// `bytes` is None for NULL. Returns None if the type cannot hold a NULL.
    fn decode_value(bytes: Option<&[u8]>) -> Option<Self>;

    fn encode_value(&self, row: &mut Vec<u8>);
}

/// Appends a value that is not NULL to a row.
#[inline]
pub fn put_value(bytes: &[u8], row: &mut Vec<u8>) {
    row.extend_from_slice(&(bytes.len() as u32).to_le_bytes());
    row.extend_from_slice(bytes);
}

/// A row ends within a value.
#[derive(Debug)]
pub struct TruncatedRow;

/// Removes the first value from a row. Returns None for NULL.
#[inline]
pub fn take_value<'a>(row: &mut &'a [u8]) -> Result<Option<&'a [u8]>, TruncatedRow> {
    let (length, rest) = row.split_first_chunk().ok_or(TruncatedRow)?;
    let length = u32::from_le_bytes(*length);
    if length == NULL_LENGTH {
        *row = rest;
        return Ok(None);
    }

    let (value, rest) = rest.split_at_checked(length as usize).ok_or(TruncatedRow)?;
    *row = rest;
    Ok(Some(value))
}

macro_rules! number_values {
    ($($type:ty: $sql:literal),+) => {
        $(impl Value for $type {
            const SQL_TYPE: &'static str = $sql;

            #[inline]
            fn decode_value(bytes: Option<&[u8]>) -> Option<Self> {
                Some(Self::from_le_bytes(bytes?.try_into().expect("a number has the width of its type")))
            }

            #[inline]
            fn encode_value(&self, row: &mut Vec<u8>) {
                put_value(&self.to_le_bytes(), row);
            }
        }

        impl Value for Vec<$type> {
            const SQL_TYPE: &'static str = concat!("ARRAY<", $sql, ">");

            fn decode_value(bytes: Option<&[u8]>) -> Option<Self> {
                let numbers = bytes?.chunks_exact(size_of::<$type>());
                Some(numbers.map(|number| Value::decode_value(Some(number)).unwrap_or_default()).collect())
            }

            fn encode_value(&self, row: &mut Vec<u8>) {
                row.extend_from_slice(&(size_of_val(self.as_slice()) as u32).to_le_bytes());
                row.extend(self.iter().flat_map(|number| number.to_le_bytes()));
            }
        })+
    };
}
number_values!(i8: "TINYINT", i16: "SMALLINT", i32: "INT", i64: "BIGINT", f32: "FLOAT", f64: "DOUBLE");

macro_rules! time_values {
    ($($type:ident: $sql:literal),+) => {
        $(impl Value for $type {
            const SQL_TYPE: &'static str = $sql;

            fn decode_value(bytes: Option<&[u8]>) -> Option<Self> {
                Value::decode_value(bytes).map($type)
            }

            fn encode_value(&self, row: &mut Vec<u8>) {
                self.0.encode_value(row);
            }
        })+
    };
}
time_values!(Date: "DATE", Timestamp: "TIMESTAMP(3)", TimestampLtz: "TIMESTAMP_LTZ(3)", Interval: "INTERVAL");

impl Value for bool {
    const SQL_TYPE: &'static str = "BOOLEAN";

    fn decode_value(bytes: Option<&[u8]>) -> Option<Self> {
        Some(bytes? != [0])
    }

    fn encode_value(&self, row: &mut Vec<u8>) {
        put_value(&[u8::from(*self)], row);
    }
}

impl Value for String {
    const SQL_TYPE: &'static str = "STRING";

    fn decode_value(bytes: Option<&[u8]>) -> Option<Self> {
        Some(String::from_utf8(bytes?.to_vec()).expect("EdgeFlow's strings are UTF-8"))
    }

    fn encode_value(&self, row: &mut Vec<u8>) {
        put_value(self.as_bytes(), row);
    }
}

impl Value for Vec<u8> {
    const SQL_TYPE: &'static str = "BYTES";

    fn decode_value(bytes: Option<&[u8]>) -> Option<Self> {
        Some(bytes?.to_vec())
    }

    fn encode_value(&self, row: &mut Vec<u8>) {
        put_value(self, row);
    }
}

impl<T: Value> Value for Option<T> {
    const SQL_TYPE: &'static str = T::SQL_TYPE;

    fn decode_value(bytes: Option<&[u8]>) -> Option<Self> {
        Some(T::decode_value(bytes))
    }

    fn encode_value(&self, row: &mut Vec<u8>) {
        match self {
            Some(value) => value.encode_value(row),
            None => row.extend_from_slice(&NULL_LENGTH.to_le_bytes()),
        }
    }
}

/// A row: a tuple of up to 16 values.
pub trait Values: Sized {
    const SQL_TYPES: &'static [&'static str];

    /// Returns None if a value that is not an `Option` is NULL.
    fn decode_row(row: &[u8]) -> Option<Self>;

    fn encode_row(&self, row: &mut Vec<u8>);
}

impl Values for () {
    const SQL_TYPES: &'static [&'static str] = &[];

    fn decode_row(_row: &[u8]) -> Option<Self> {
        Some(())
    }

    fn encode_row(&self, _row: &mut Vec<u8>) {}
}

macro_rules! tuple_values {
    () => {};
    ($first:ident $($other:ident)*) => {
        tuple_values!(@implement $first $($other)*);
        tuple_values!($($other)*);
    };
    (@implement $($type:ident)+) => {
        impl<$($type: Value),+> Values for ($($type,)+) {
            const SQL_TYPES: &'static [&'static str] = &[$($type::SQL_TYPE),+];

            fn decode_row(mut row: &[u8]) -> Option<Self> {
                Some(($($type::decode_value(take_value(&mut row).expect("a row has all declared values"))?,)+))
            }

            #[allow(non_snake_case)]
            fn encode_row(&self, row: &mut Vec<u8>) {
                let ($($type,)+) = self;
                $($type.encode_value(row);)+
            }
        }
    };
}
tuple_values!(A B C D E F G H I J K L M N O P);
