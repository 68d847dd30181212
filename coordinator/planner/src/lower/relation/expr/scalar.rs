//! Converts DataFusion's constants to literals of EdgeFlow's types.

use datafusion_common::ScalarValue;
use datafusion_common::arrow::array::Array;
use ef_proto::expr::{Expr, LiteralValue};
use ef_proto::schema::DataType;

const MS_PER_DAY: i64 = 86_400_000;

/// Converts a constant to a typed literal. The error names the unsupported type or value.
pub fn lower_literal(value: &ScalarValue) -> Result<Expr, String> {
    let ty = DataType::from_arrow(&value.data_type())
        .ok_or_else(|| format!("a constant of type {} is not supported", value.data_type()))?;
    Ok(Expr::literal(convert_scalar(value)?, ty))
}

fn convert_scalar(value: &ScalarValue) -> Result<LiteralValue, String> {
    if value.is_null() {
        return Ok(LiteralValue::Null);
    }

    Ok(match value {
        ScalarValue::Boolean(Some(v)) => LiteralValue::Boolean(*v),
        ScalarValue::Float16(Some(v)) => LiteralValue::Float(f64::from(*v)),
        ScalarValue::Float32(Some(v)) => LiteralValue::Float(f64::from(*v)),
        ScalarValue::Float64(Some(v)) => LiteralValue::Float(*v),
        ScalarValue::Decimal32(Some(v), ..) => LiteralValue::Decimal(i128::from(*v)),
        ScalarValue::Decimal64(Some(v), ..) => LiteralValue::Decimal(i128::from(*v)),
        ScalarValue::Decimal128(Some(v), ..) => LiteralValue::Decimal(*v),
        ScalarValue::Int8(Some(v)) => LiteralValue::Int(i64::from(*v)),
        ScalarValue::Int16(Some(v)) => LiteralValue::Int(i64::from(*v)),
        ScalarValue::Int32(Some(v)) => LiteralValue::Int(i64::from(*v)),
        ScalarValue::Int64(Some(v)) => LiteralValue::Int(*v),
        ScalarValue::UInt8(Some(v)) => LiteralValue::Int(i64::from(*v)),
        ScalarValue::UInt16(Some(v)) => LiteralValue::Int(i64::from(*v)),
        ScalarValue::UInt32(Some(v)) => LiteralValue::Int(i64::from(*v)),
        ScalarValue::UInt64(Some(v)) => {
            LiteralValue::Int(i64::try_from(*v).map_err(|_| format!("{v} does not fit into BIGINT"))?)
        }
        ScalarValue::Utf8(Some(v)) | ScalarValue::Utf8View(Some(v)) | ScalarValue::LargeUtf8(Some(v)) => {
            LiteralValue::String(v.clone())
        }
        ScalarValue::Binary(Some(v))
        | ScalarValue::BinaryView(Some(v))
        | ScalarValue::LargeBinary(Some(v))
        | ScalarValue::FixedSizeBinary(_, Some(v)) => LiteralValue::Bytes(v.clone()),
        ScalarValue::Date32(Some(v)) => LiteralValue::Int(i64::from(*v)),
        ScalarValue::Date64(Some(v)) => LiteralValue::Int(v.div_euclid(MS_PER_DAY)),
        ScalarValue::Time32Second(Some(v)) => LiteralValue::Int(i64::from(*v) * 1_000),
        ScalarValue::Time32Millisecond(Some(v)) => LiteralValue::Int(i64::from(*v)),
        ScalarValue::Time64Microsecond(Some(v)) => LiteralValue::Int(v / 1_000),
        ScalarValue::Time64Nanosecond(Some(v)) => LiteralValue::Int(v / 1_000_000),
        ScalarValue::TimestampSecond(Some(v), _) => {
            LiteralValue::Int(v.checked_mul(1_000).ok_or("a timestamp is too large to be represented in milliseconds")?)
        }
        ScalarValue::TimestampMillisecond(Some(v), _)
        | ScalarValue::TimestampMicrosecond(Some(v), _)
        | ScalarValue::TimestampNanosecond(Some(v), _) => LiteralValue::Int(*v),
        ScalarValue::IntervalYearMonth(Some(v)) => LiteralValue::Interval { months: *v, days: 0, nanos: 0 },
        ScalarValue::IntervalDayTime(Some(v)) => {
            LiteralValue::Interval { months: 0, days: v.days, nanos: i64::from(v.milliseconds) * 1_000_000 }
        }
        ScalarValue::IntervalMonthDayNano(Some(v)) => {
            LiteralValue::Interval { months: v.months, days: v.days, nanos: v.nanoseconds }
        }
        ScalarValue::DurationSecond(Some(v)) => convert_duration(*v, 1_000_000_000)?,
        ScalarValue::DurationMillisecond(Some(v)) => convert_duration(*v, 1_000_000)?,
        ScalarValue::DurationMicrosecond(Some(v)) => convert_duration(*v, 1_000)?,
        ScalarValue::DurationNanosecond(Some(v)) => convert_duration(*v, 1)?,
        ScalarValue::Dictionary(_, inner) => convert_scalar(inner)?,
        ScalarValue::List(list) => convert_array(&list.value(0))?,
        ScalarValue::LargeList(list) => convert_array(&list.value(0))?,
        ScalarValue::FixedSizeList(list) => convert_array(&list.value(0))?,
        ScalarValue::Struct(row) => {
            let fields =
                row.columns().iter().map(|column| convert_array_element(column, 0)).collect::<Result<_, _>>()?;
            LiteralValue::List(fields)
        }
        _ => return Err(format!("a constant of type {} is not supported", value.data_type())),
    })
}

fn convert_duration(ticks: i64, nanos_per_tick: i64) -> Result<LiteralValue, String> {
    let nanos = ticks.checked_mul(nanos_per_tick).ok_or("an interval beyond 292 years is not supported")?;
    Ok(LiteralValue::Interval { months: 0, days: 0, nanos })
}

fn convert_array(array: &dyn Array) -> Result<LiteralValue, String> {
    (0..array.len()).map(|i| convert_array_element(array, i)).collect::<Result<_, _>>().map(LiteralValue::List)
}

fn convert_array_element(array: &dyn Array, index: usize) -> Result<LiteralValue, String> {
    convert_scalar(&ScalarValue::try_from_array(array, index).map_err(|error| error.strip_backtrace())?)
}
