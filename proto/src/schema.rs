//! SQL types and schemas, and the Arrow type that represents each of them.
//!
//! The set is closed: the worker's kernels are written for exactly these. Arrow types that DataFusion's functions
//! return beyond it (views, unsigned, dictionaries) are mapped onto the set by [`DataType::from_arrow`] and cast at
//! the call.

use arrow_schema::{DataType as Arrow, Field as ArrowField, Fields, IntervalUnit, Schema as ArrowSchema, TimeUnit};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::sync::Arc;

/// Resolution of a timestamp: `TIMESTAMP(0..=3)` is milliseconds, `(4..=6)` microseconds, `(7..=9)` nanoseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum TimestampUnit {
    Milli,
    Micro,
    Nano,
}

impl TimestampUnit {
    /// How many of this unit make one millisecond, such as 1,000 for microseconds.
    #[inline]
    pub const fn per_milli(self) -> i64 {
        match self {
            TimestampUnit::Milli => 1,
            TimestampUnit::Micro => 1_000,
            TimestampUnit::Nano => 1_000_000,
        }
    }

    pub const fn of_precision(precision: u8) -> TimestampUnit {
        match precision {
            0..=3 => TimestampUnit::Milli,
            4..=6 => TimestampUnit::Micro,
            _ => TimestampUnit::Nano,
        }
    }

    const fn to_arrow(self) -> TimeUnit {
        match self {
            TimestampUnit::Milli => TimeUnit::Millisecond,
            TimestampUnit::Micro => TimeUnit::Microsecond,
            TimestampUnit::Nano => TimeUnit::Nanosecond,
        }
    }
}

/// Maximum nesting depth of ROW, ARRAY and MAP types. It stays below protobuf's recursion limit.
pub const DEPTH_MAX: usize = 24;

/// A SQL type. Each variant names its Arrow type in parentheses.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum DataType {
    /// The type of a bare NULL (Null).
    Null,
    Boolean,
    /// TINYINT, SMALLINT, INT, BIGINT.
    Int8,
    Int16,
    Int32,
    Int64,
    /// FLOAT, DOUBLE.
    Float32,
    Float64,
    /// DECIMAL(p, s), 1 <= p <= 38 (Decimal128).
    Decimal {
        precision: u8,
        scale: i8,
    },
    /// CHAR, VARCHAR, STRING (Utf8).
    String,
    /// BINARY, VARBINARY, BYTES (Binary).
    Bytes,
    /// DATE (Date32, days).
    Date,
    /// TIME(0..=3) (Time32 milliseconds).
    Time,
    /// TIMESTAMP(p): wall-clock time without zone (Timestamp, no zone).
    Timestamp(TimestampUnit),
    /// TIMESTAMP_LTZ(p): an instant (Timestamp, zone "UTC").
    TimestampLtz(TimestampUnit),
    /// INTERVAL literals in expressions (Interval MonthDayNano).
    Interval,
    /// `ROW<...>` (Struct).
    Row(Vec<Field>),
    /// `ARRAY<...>` (List).
    Array(Box<DataType>),
    /// `MAP<...>` (Map).
    Map(Box<DataType>, Box<DataType>),
}

/// A named, typed column.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Field {
    pub name: String,
    pub ty: DataType,
    pub nullable: bool,
}

impl Field {
    pub fn new(name: impl Into<String>, ty: DataType, nullable: bool) -> Field {
        Field { name: name.into(), ty, nullable }
    }

    pub fn to_arrow(&self) -> ArrowField {
        ArrowField::new(&self.name, self.ty.to_arrow(), self.nullable)
    }
}

/// An ordered list of columns. Names may repeat inside a plan (after a join), so columns are identified by position.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Schema {
    pub fields: Vec<Field>,
}

/// The name of the last column of changelog rows. It is an Int8 that holds the [`RowKind`].
pub const OP_COLUMN: &str = "_op";

/// The kind of change that a changelog row represents. The ordinals are stable: they are written to state and to the wire.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[repr(i8)]
pub enum RowKind {
    Insert = 0,
    UpdateBefore = 1,
    UpdateAfter = 2,
    Delete = 3,
}

impl RowKind {
    pub const ALL: [RowKind; 4] = [RowKind::Insert, RowKind::UpdateBefore, RowKind::UpdateAfter, RowKind::Delete];

    pub fn from_i8(value: i8) -> Option<RowKind> {
        RowKind::ALL.into_iter().find(|kind| *kind as i8 == value)
    }

    /// Flink's short name: `+I`, `-U`, `+U`, `-D`.
    pub const fn short(self) -> &'static str {
        match self {
            RowKind::Insert => "+I",
            RowKind::UpdateBefore => "-U",
            RowKind::UpdateAfter => "+U",
            RowKind::Delete => "-D",
        }
    }

    /// Whether the kind retracts a row (`-U`, `-D`).
    pub const fn retracts(self) -> bool {
        matches!(self, RowKind::UpdateBefore | RowKind::Delete)
    }
}

impl Schema {
    pub fn new(fields: Vec<Field>) -> Schema {
        Schema { fields }
    }

    pub fn len(&self) -> usize {
        self.fields.len()
    }

    pub fn is_empty(&self) -> bool {
        self.fields.is_empty()
    }

    pub fn index_of(&self, name: &str) -> Option<usize> {
        self.fields.iter().position(|f| f.name == name)
    }

    /// Returns this schema with the row kind column `_op` appended, as changelog rows have it.
    pub fn with_op(&self) -> Schema {
        let mut fields = self.fields.clone();
        fields.push(Field::new(OP_COLUMN, DataType::Int8, false));
        Schema { fields }
    }

    pub fn to_arrow(&self) -> Arc<ArrowSchema> {
        Arc::new(ArrowSchema::new(self.fields.iter().map(Field::to_arrow).collect::<Vec<_>>()))
    }
}

impl DataType {
    /// The Arrow type that represents this type.
    pub fn to_arrow(&self) -> Arrow {
        match self {
            DataType::Null => Arrow::Null,
            DataType::Boolean => Arrow::Boolean,
            DataType::Int8 => Arrow::Int8,
            DataType::Int16 => Arrow::Int16,
            DataType::Int32 => Arrow::Int32,
            DataType::Int64 => Arrow::Int64,
            DataType::Float32 => Arrow::Float32,
            DataType::Float64 => Arrow::Float64,
            DataType::Decimal { precision, scale } => Arrow::Decimal128(*precision, *scale),
            DataType::String => Arrow::Utf8,
            DataType::Bytes => Arrow::Binary,
            DataType::Date => Arrow::Date32,
            DataType::Time => Arrow::Time32(TimeUnit::Millisecond),
            DataType::Timestamp(unit) => Arrow::Timestamp(unit.to_arrow(), None),
            DataType::TimestampLtz(unit) => Arrow::Timestamp(unit.to_arrow(), Some("UTC".into())),
            DataType::Interval => Arrow::Interval(IntervalUnit::MonthDayNano),
            DataType::Row(fields) => Arrow::Struct(fields.iter().map(Field::to_arrow).collect::<Fields>()),
            DataType::Array(item) => Arrow::List(Arc::new(ArrowField::new_list_field(item.to_arrow(), true))),
            DataType::Map(key, value) => {
                let entries = Fields::from(vec![
                    ArrowField::new("key", key.to_arrow(), false),
                    ArrowField::new("value", value.to_arrow(), true),
                ]);
                Arrow::Map(Arc::new(ArrowField::new("entries", Arrow::Struct(entries), false)), false)
            }
        }
    }

    /// Returns the supported type that can hold every value of `arrow`, if there is one. The worker casts unsupported
    /// types (views, unsigned, dictionaries) to the result's `to_arrow()`.
    pub fn from_arrow(arrow: &Arrow) -> Option<DataType> {
        Some(match arrow {
            Arrow::Null => DataType::Null,
            Arrow::Boolean => DataType::Boolean,
            Arrow::Int8 => DataType::Int8,
            Arrow::Int16 | Arrow::UInt8 => DataType::Int16,
            Arrow::Int32 | Arrow::UInt16 => DataType::Int32,
            Arrow::Int64 | Arrow::UInt32 | Arrow::UInt64 => DataType::Int64,
            Arrow::Float16 | Arrow::Float32 => DataType::Float32,
            Arrow::Float64 => DataType::Float64,
            Arrow::Decimal32(p, s) | Arrow::Decimal64(p, s) | Arrow::Decimal128(p, s) => {
                DataType::Decimal { precision: *p, scale: *s }
            }
            Arrow::Utf8 | Arrow::LargeUtf8 | Arrow::Utf8View => DataType::String,
            Arrow::Binary | Arrow::LargeBinary | Arrow::BinaryView | Arrow::FixedSizeBinary(_) => DataType::Bytes,
            Arrow::Date32 | Arrow::Date64 => DataType::Date,
            Arrow::Time32(_) | Arrow::Time64(_) => DataType::Time,
            Arrow::Timestamp(unit, zone) => {
                let unit = match unit {
                    TimeUnit::Second | TimeUnit::Millisecond => TimestampUnit::Milli,
                    TimeUnit::Microsecond => TimestampUnit::Micro,
                    TimeUnit::Nanosecond => TimestampUnit::Nano,
                };
                if zone.is_some() { DataType::TimestampLtz(unit) } else { DataType::Timestamp(unit) }
            }
            Arrow::Interval(_) | Arrow::Duration(_) => DataType::Interval,
            Arrow::Struct(fields) => DataType::Row(
                fields
                    .iter()
                    .map(|f| Some(Field::new(f.name(), DataType::from_arrow(f.data_type())?, f.is_nullable())))
                    .collect::<Option<_>>()?,
            ),
            Arrow::List(item) | Arrow::LargeList(item) | Arrow::FixedSizeList(item, _) => {
                DataType::Array(Box::new(DataType::from_arrow(item.data_type())?))
            }
            Arrow::Map(entries, _) => match entries.data_type() {
                Arrow::Struct(kv) if kv.len() == 2 => DataType::Map(
                    Box::new(DataType::from_arrow(kv[0].data_type())?),
                    Box::new(DataType::from_arrow(kv[1].data_type())?),
                ),
                _ => return None,
            },
            Arrow::Dictionary(_, value) => DataType::from_arrow(value)?,
            _ => return None,
        })
    }

    /// The nesting depth: 1 for a scalar type.
    pub fn depth(&self) -> usize {
        1 + match self {
            DataType::Row(fields) => fields.iter().map(|field| field.ty.depth()).max().unwrap_or(0),
            DataType::Array(item) => item.depth(),
            DataType::Map(key, value) => key.depth().max(value.depth()),
            _ => 0,
        }
    }

    /// Whether a cast to `to` is supported. The planner rejects all others; workers have a kernel for each supported cast.
    pub fn casts_to(&self, to: &DataType) -> bool {
        use DataType as T;
        let clock = |ty: &T| ty.is_timestamp() || matches!(ty, T::Date | T::Time);
        match (self, to) {
            (T::Null, _) => true,
            (from, to) if from == to => true,
            (from, T::String) => from.prints(),
            (T::String, to) => to.is_numeric() || clock(to) || matches!(to, T::Boolean | T::Bytes),
            (T::Boolean, number) | (number, T::Boolean) => number.is_numeric(),
            (T::Date | T::Time, to) => to.is_timestamp(),
            (from, to) if from.is_timestamp() => clock(to),
            (T::Row(from), T::Row(to)) => {
                from.len() == to.len() && from.iter().zip(to).all(|(from, to)| from.ty.casts_to(&to.ty))
            }
            (T::Array(from), T::Array(to)) => from.casts_to(to),
            (T::Map(key, value), T::Map(to_key, to_value)) => key.casts_to(to_key) && value.casts_to(to_value),
            (from, to) => from.is_numeric() && to.is_numeric(),
        }
    }

    /// Whether values can be cast to a string.
    fn prints(&self) -> bool {
        match self {
            DataType::Null => false,
            DataType::Row(fields) => fields.iter().all(|field| field.ty.prints()),
            DataType::Array(item) => item.prints(),
            DataType::Map(key, value) => key.prints() && value.prints(),
            _ => true,
        }
    }

    /// Whether the type is ROW, ARRAY or MAP.
    pub const fn is_nested(&self) -> bool {
        matches!(self, DataType::Row(_) | DataType::Array(_) | DataType::Map(..))
    }

    /// Whether values have a plain text form, for use in keys, fields and URLs.
    pub const fn has_text(&self) -> bool {
        !matches!(self, DataType::Null | DataType::Interval) && !self.is_nested()
    }

    /// The fields of one object in a value of type DETECTIONS.
    pub fn detection_fields() -> Vec<Field> {
        let ty = |name| if name == "label" { DataType::String } else { DataType::Float32 };
        ["label", "score", "x1", "y1", "x2", "y2"].map(|name| Field::new(name, ty(name), true)).into()
    }

    /// DETECTIONS: the objects in an image.
    pub fn detections() -> DataType {
        DataType::Array(Box::new(DataType::Row(DataType::detection_fields())))
    }

    pub fn is_detections(&self) -> bool {
        *self == DataType::detections()
    }

    pub const fn is_timestamp(&self) -> bool {
        matches!(self, DataType::Timestamp(_) | DataType::TimestampLtz(_))
    }

    /// Whether an INSERT may put a value of this type into a column of that type without a CAST: Flink's implicit casts.
    pub fn casts_implicitly(&self, to: &DataType) -> bool {
        use DataType::*;
        let rank = |ty: &DataType| match ty {
            Int8 => Some(0),
            Int16 => Some(1),
            Int32 => Some(2),
            Int64 => Some(3),
            _ => None,
        };

        match (self, to) {
            (Null, _) => true,
            (from, to) if from == to => true,
            (from, Decimal { .. } | Float64) if from.is_numeric() => true,
            (Int8 | Int16 | Int32 | Int64 | Decimal { .. }, Float32) => true,
            (Timestamp(_) | TimestampLtz(_), Timestamp(_) | TimestampLtz(_)) => true,
            (Timestamp(_), Date | Time) => true,
            (Row(from), Row(to)) => {
                from.len() == to.len() && from.iter().zip(to).all(|(from, to)| from.ty.casts_implicitly(&to.ty))
            }
            (Array(from), Array(to)) => from.casts_implicitly(to),
            (Map(from_key, from_value), Map(to_key, to_value)) => {
                from_key.casts_implicitly(to_key) && from_value.casts_implicitly(to_value)
            }
            (from, to) => matches!((rank(from), rank(to)), (Some(from), Some(to)) if from <= to),
        }
    }

    pub const fn is_numeric(&self) -> bool {
        matches!(
            self,
            DataType::Int8
                | DataType::Int16
                | DataType::Int32
                | DataType::Int64
                | DataType::Float32
                | DataType::Float64
                | DataType::Decimal { .. }
        )
    }
}

/// Flink's name of the type, as in `CREATE TABLE`.
impl fmt::Display for DataType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let precision = |unit: &TimestampUnit| match unit {
            TimestampUnit::Milli => 3,
            TimestampUnit::Micro => 6,
            TimestampUnit::Nano => 9,
        };

        match self {
            DataType::Null => f.write_str("NULL"),
            DataType::Boolean => f.write_str("BOOLEAN"),
            DataType::Int8 => f.write_str("TINYINT"),
            DataType::Int16 => f.write_str("SMALLINT"),
            DataType::Int32 => f.write_str("INT"),
            DataType::Int64 => f.write_str("BIGINT"),
            DataType::Float32 => f.write_str("FLOAT"),
            DataType::Float64 => f.write_str("DOUBLE"),
            DataType::Decimal { precision, scale } => write!(f, "DECIMAL({precision}, {scale})"),
            DataType::String => f.write_str("STRING"),
            DataType::Bytes => f.write_str("BYTES"),
            DataType::Date => f.write_str("DATE"),
            DataType::Time => f.write_str("TIME"),
            DataType::Timestamp(unit) => write!(f, "TIMESTAMP({})", precision(unit)),
            DataType::TimestampLtz(unit) => write!(f, "TIMESTAMP_LTZ({})", precision(unit)),
            DataType::Interval => f.write_str("INTERVAL"),
            DataType::Row(fields) => {
                let fields: Vec<String> = fields.iter().map(|field| format!("{} {}", field.name, field.ty)).collect();
                write!(f, "ROW<{}>", fields.join(", "))
            }
            DataType::Array(item) => write!(f, "ARRAY<{item}>"),
            DataType::Map(key, value) => write!(f, "MAP<{key}, {value}>"),
        }
    }
}
