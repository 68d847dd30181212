//! The result of a node of a compiled expression: a column, or a constant for all rows. Also the helpers with which
//! kernels read and build columns. Constants are expanded per row only if a caller needs a column.
//! Loops over rows are compiled once per kernel. The work per batch is never inlined, so that kernels share its code.

use arrow_array::cast::AsArray;
use arrow_array::types::*;
use arrow_array::*;
use arrow_buffer::{BooleanBuffer, IntervalMonthDayNano, NullBuffer, NullBufferBuilder, OffsetBuffer};
use ef_proto::expr::LiteralValue;
use ef_proto::schema::{DataType, TimestampUnit};
use std::sync::Arc;

/// A vectorized function that computes one node of an expression: it takes the arguments and a row count, and returns a
/// column with that many rows. If all arguments are constants, it is called for one row. An error names the offending
/// value.
pub(crate) type Kernel = Box<dyn Fn(&[ColumnOrConstant], usize) -> Result<ArrayRef, String> + Send + Sync>;

/// The value of an expression for a batch: one value per row, or one constant for all rows.
#[derive(Clone, Debug)]
pub(crate) enum ColumnOrConstant {
    Array(ArrayRef),
    /// A constant for all rows, stored as an array of length 1.
    Constant(ArrayRef),
}

impl ColumnOrConstant {
    pub fn array(&self) -> &ArrayRef {
        match self {
            ColumnOrConstant::Array(array) | ColumnOrConstant::Constant(array) => array,
        }
    }

    pub fn is_constant(&self) -> bool {
        matches!(self, ColumnOrConstant::Constant(_))
    }

    pub fn is_null_constant(&self) -> bool {
        self.is_constant() && (self.array().is_null(0) || self.array().data_type() == &arrow_schema::DataType::Null)
    }

    /// Returns the value as a column of `rows` rows, expanding a constant.
    pub fn to_array(&self, rows: usize) -> ArrayRef {
        match self {
            ColumnOrConstant::Array(array) => array.clone(),
            ColumnOrConstant::Constant(array) if rows == 1 => array.clone(),
            ColumnOrConstant::Constant(array) if array.is_null(0) => new_null_array(array.data_type(), rows),
            ColumnOrConstant::Constant(array) => crate::select::take(array, &UInt32Array::from(vec![0; rows]))
                .expect("index 0 of an array of one row is in range"),
        }
    }

    pub fn primitive<T: ArrowPrimitiveType>(&self) -> &PrimitiveArray<T> {
        self.array().as_primitive::<T>()
    }

    pub fn cells<'a, A: Array + 'static>(&'a self) -> CellReader<&'a A>
    where
        &'a A: ArrayAccessor,
    {
        let array = self.array().as_any().downcast_ref::<A>().expect("the compiler checked the argument's type");
        CellReader { array, constant: self.is_constant() }
    }

    pub fn texts(&self) -> CellReader<&StringArray> {
        self.cells::<StringArray>()
    }
}

/// A reader that returns the value at a row index, whether the input is a column or a constant.
pub(crate) struct CellReader<A> {
    array: A,
    constant: bool,
}

impl<A: ArrayAccessor> CellReader<A> {
    #[inline]
    pub fn get(&self, row: usize) -> Option<A::Item> {
        let row = if self.constant { 0 } else { row };
        self.array.is_valid(row).then(|| self.array.value(row))
    }
}

pub(crate) fn nulls(ty: &DataType, rows: usize) -> ArrayRef {
    new_null_array(&ty.to_arrow(), rows)
}

/// Sets the column's exact Arrow type for `ty` (its zone, a decimal's scale). The physical type must already match.
pub(crate) fn typed<T: ArrowPrimitiveType>(array: PrimitiveArray<T>, ty: &DataType) -> ArrayRef {
    Arc::new(array.with_data_type(ty.to_arrow()))
}

#[inline(never)]
fn finish_column<T: ArrowPrimitiveType>(values: Vec<T::Native>, nulls: Option<NullBuffer>, ty: &DataType) -> ArrayRef {
    typed(PrimitiveArray::<T>::new(values.into(), nulls), ty)
}

/// The values of a binary operator's arguments.
enum Operands<'a, N> {
    ConstantRight(&'a [N], N),
    ConstantLeft(N, &'a [N]),
    Columns(&'a [N], &'a [N]),
}

type OperandsLoop<'a, N> = &'a dyn Fn(Operands<'_, N>) -> Vec<N>;

/// Applies `f` to every pair of values. `f` must tolerate the arbitrary values stored in NULL positions.
pub(crate) fn zip<T: ArrowPrimitiveType>(
    left: &ColumnOrConstant,
    right: &ColumnOrConstant,
    ty: &DataType,
    rows: usize,
    f: impl Fn(T::Native, T::Native) -> T::Native,
) -> ArrayRef {
    let compute = |operands: Operands<'_, T::Native>| -> Vec<T::Native> {
        match operands {
            Operands::ConstantRight(l, r) => l.iter().map(|l| f(*l, r)).collect(),
            Operands::ConstantLeft(l, r) => r.iter().map(|r| f(l, *r)).collect(),
            Operands::Columns(l, r) => l.iter().zip(r).map(|(l, r)| f(*l, *r)).collect(),
        }
    };
    apply_to_operands::<T>(left, right, ty, rows, &compute)
}

#[inline(never)]
fn apply_to_operands<T: ArrowPrimitiveType>(
    left: &ColumnOrConstant,
    right: &ColumnOrConstant,
    ty: &DataType,
    rows: usize,
    compute: OperandsLoop<'_, T::Native>,
) -> ArrayRef {
    let l = left.primitive::<T>();
    let r = right.primitive::<T>();
    if left.is_null_constant() || right.is_null_constant() {
        return nulls(ty, rows);
    }

    let left_values: &[T::Native] = l.values();
    let right_values: &[T::Native] = r.values();
    let (operands, validity) = match (left.is_constant(), right.is_constant()) {
        (false, true) => (Operands::ConstantRight(left_values, right_values[0]), l.nulls().cloned()),
        (true, false) => (Operands::ConstantLeft(left_values[0], right_values), r.nulls().cloned()),
        _ => (Operands::Columns(left_values, right_values), NullBuffer::union(l.nulls(), r.nulls())),
    };
    finish_column::<T>(compute(operands), validity, ty)
}

/// Applies `f` to every pair of non-NULL values, stopping at the first error.
pub(crate) fn try_zip<T: ArrowPrimitiveType>(
    left: &ColumnOrConstant,
    right: &ColumnOrConstant,
    ty: &DataType,
    rows: usize,
    f: impl Fn(T::Native, T::Native) -> Result<T::Native, String>,
) -> Result<ArrayRef, String> {
    let l = left.primitive::<T>();
    let r = right.primitive::<T>();
    if left.is_null_constant() || right.is_null_constant() {
        return Ok(nulls(ty, rows));
    }

    let array: PrimitiveArray<T> = match (left.is_constant(), right.is_constant()) {
        (false, true) => {
            let r = r.value(0);
            l.try_unary(|l| f(l, r))?
        }
        (true, false) => {
            let l = l.value(0);
            r.try_unary(|r| f(l, r))?
        }
        _ => {
            let validity = NullBuffer::union(l.nulls(), r.nulls());
            let mut out = vec![T::Native::default(); rows];
            let l = l.values();
            let r = r.values();
            for (row, slot) in out.iter_mut().enumerate() {
                if validity.as_ref().is_none_or(|v| v.is_valid(row)) {
                    *slot = f(l[row], r[row])?;
                }
            }
            PrimitiveArray::new(out.into(), validity)
        }
    };
    Ok(typed(array, ty))
}

/// Applies `f` to every value, and returns a mask of the values that it rejects. `f` also sees the arbitrary values
/// stored in NULL positions.
pub(crate) fn try_map<A: ArrowPrimitiveType, B: ArrowPrimitiveType>(
    array: &PrimitiveArray<A>,
    f: impl Fn(A::Native) -> Option<B::Native>,
) -> (PrimitiveArray<B>, Option<BooleanBuffer>) {
    let mut total = true;
    let take = |value: &A::Native| {
        let value = f(*value);
        total &= value.is_some();
        value.unwrap_or_default()
    };
    let values: Vec<B::Native> = array.values().iter().map(take).collect();
    let refused: Option<Vec<bool>> = (!total).then(|| array.values().iter().map(|value| f(*value).is_none()).collect());
    finish_mapping::<B>(values, array.nulls(), refused)
}

#[inline(never)]
fn finish_mapping<T: ArrowPrimitiveType>(
    values: Vec<T::Native>,
    nulls: Option<&NullBuffer>,
    refused: Option<Vec<bool>>,
) -> (PrimitiveArray<T>, Option<BooleanBuffer>) {
    let refused = refused.and_then(|refused| mask_refused_rows(&refused, nulls));
    (PrimitiveArray::new(values.into(), nulls.cloned()), refused)
}

/// Returns the refused rows that are not NULL, if there are any.
#[inline(never)]
fn mask_refused_rows(refused: &[bool], nulls: Option<&NullBuffer>) -> Option<BooleanBuffer> {
    let is_refused = |row: usize| refused[row] && nulls.is_none_or(|nulls| nulls.is_valid(row));
    let mask = BooleanBuffer::collect_bool(refused.len(), is_refused);
    (mask.count_set_bits() > 0).then_some(mask)
}

/// Builds a string column. The closure appends a row to the earlier ones in the buffer, and returns false for NULL.
pub(crate) fn build_texts(
    rows: usize,
    mut write: impl FnMut(usize, &mut Vec<u8>) -> Result<bool, String>,
) -> Result<ArrayRef, String> {
    let mut bytes = Vec::with_capacity(rows * 16);
    let mut offsets = Vec::with_capacity(rows + 1);
    let mut nulls = NullBufferBuilder::new(rows);
    offsets.push(0);

    for row in 0..rows {
        let start = bytes.len();
        let is_valid = write(row, &mut bytes)?;
        nulls.append(is_valid);
        if !is_valid {
            bytes.truncate(start);
        }
        offsets.push(i32::try_from(bytes.len()).map_err(|_| "the strings of one batch are longer than 2 GiB")?);
    }

    finish_texts(offsets, bytes, nulls)
}

#[inline(never)]
fn finish_texts(offsets: Vec<i32>, bytes: Vec<u8>, mut nulls: NullBufferBuilder) -> Result<ArrayRef, String> {
    let strings = StringArray::try_new(OffsetBuffer::new(offsets.into()), bytes.into(), nulls.finish());
    Ok(Arc::new(strings.map_err(|_| "the bytes are not UTF-8, so they cannot form a string")?))
}

/// Vectorizes a function from string to string; NULL stays NULL. `write` appends one row's result to the buffer, or
/// returns false for NULL.
pub(crate) fn map_texts(write: impl Fn(&str, &mut Vec<u8>) -> Result<bool, String> + Send + Sync + 'static) -> Kernel {
    Box::new(move |args, rows| {
        let texts = args[0].texts();
        build_texts(rows, |row, out| texts.get(row).map_or(Ok(false), |text| write(text, out)))
    })
}

/// Vectorizes a function that maps an integer of type `ty` to a string or NULL.
pub(crate) fn integer_texts(ty: DataType, text: fn(i64) -> Option<String>) -> Kernel {
    Box::new(move |args, rows| {
        let values = I64Reader::of(&args[0], &ty).ok_or("the function's argument is not an integer")?;
        build_texts(rows, |row, out| Ok(write_some(values.get(row).and_then(text), out)))
    })
}

/// Appends the text; false if there is none.
pub(crate) fn write_some(text: Option<impl AsRef<[u8]>>, out: &mut Vec<u8>) -> bool {
    text.map(|text| out.extend_from_slice(text.as_ref())).is_some()
}

/// Appends the items as `write` writes them, with `separator` between them.
pub(crate) fn write_joined<T>(
    out: &mut Vec<u8>,
    separator: &str,
    items: impl IntoIterator<Item = T>,
    mut write: impl FnMut(T, &mut Vec<u8>),
) {
    for (at, item) in items.into_iter().enumerate() {
        if at > 0 {
            out.extend_from_slice(separator.as_bytes());
        }
        write(item, out);
    }
}

/// Builds a column of a primitive type from one value per row.
pub(crate) fn build<T: ArrowPrimitiveType>(
    rows: usize,
    ty: &DataType,
    value: impl FnMut(usize) -> Result<Option<T::Native>, String>,
) -> Result<ArrayRef, String> {
    let (values, nulls) = collect_values(rows, value)?;
    Ok(finish_column::<T>(values, nulls, ty))
}

#[inline(always)]
fn collect_values<N: Copy + Default>(
    rows: usize,
    mut value: impl FnMut(usize) -> Result<Option<N>, String>,
) -> Result<(Vec<N>, Option<NullBuffer>), String> {
    let mut values = vec![N::default(); rows];
    let mut nulls = NullBufferBuilder::new(rows);
    for (row, slot) in values.iter_mut().enumerate() {
        let value = value(row)?;
        nulls.append(value.is_some());
        *slot = value.unwrap_or_default();
    }
    Ok((values, nulls.finish()))
}

/// A reader that returns signed integers, dates, times and timestamps as i64, without converting their unit or zone.
pub(crate) struct I64Reader<'a> {
    values: LongValues<'a>,
    nulls: Option<&'a NullBuffer>,
    constant: bool,
}

/// The values of an integer column, borrowed at their original width.
enum LongValues<'a> {
    I8(&'a [i8]),
    I16(&'a [i16]),
    I32(&'a [i32]),
    I64(&'a [i64]),
}

impl<'a> I64Reader<'a> {
    /// Returns `None` if the value's type is not represented by an integer.
    pub fn of(value: &'a ColumnOrConstant, ty: &DataType) -> Option<I64Reader<'a>> {
        let array = value.array();
        let values = match ty {
            DataType::Int8 => LongValues::I8(array.as_primitive::<Int8Type>().values()),
            DataType::Int16 => LongValues::I16(array.as_primitive::<Int16Type>().values()),
            DataType::Int32 | DataType::Date | DataType::Time => LongValues::I32(i32s(array, ty)),
            DataType::Int64 | DataType::Timestamp(_) | DataType::TimestampLtz(_) => LongValues::I64(i64s(array, ty)),
            _ => return None,
        };
        Some(I64Reader { values, nulls: array.nulls(), constant: value.is_constant() })
    }

    #[inline]
    pub fn get(&self, row: usize) -> Option<i64> {
        let row = if self.constant { 0 } else { row };
        if self.nulls.is_some_and(|nulls| nulls.is_null(row)) {
            return None;
        }
        Some(match self.values {
            LongValues::I8(values) => values[row] as i64,
            LongValues::I16(values) => values[row] as i64,
            LongValues::I32(values) => values[row] as i64,
            LongValues::I64(values) => values[row],
        })
    }
}

/// Returns a reader of the values as i64. Fails if their type is not represented by an integer.
pub(crate) fn longs<'a>(value: &'a ColumnOrConstant, ty: &DataType) -> Result<I64Reader<'a>, String> {
    I64Reader::of(value, ty).ok_or_else(|| format!("{ty} is not represented as an integer"))
}

pub(crate) fn i32s<'a>(array: &'a ArrayRef, ty: &DataType) -> &'a [i32] {
    match ty {
        DataType::Date => array.as_primitive::<Date32Type>().values(),
        DataType::Time => array.as_primitive::<Time32MillisecondType>().values(),
        _ => array.as_primitive::<Int32Type>().values(),
    }
}

pub(crate) fn i64s<'a>(array: &'a ArrayRef, ty: &DataType) -> &'a [i64] {
    match ty {
        DataType::Timestamp(unit) | DataType::TimestampLtz(unit) => match unit {
            TimestampUnit::Milli => array.as_primitive::<TimestampMillisecondType>().values(),
            TimestampUnit::Micro => array.as_primitive::<TimestampMicrosecondType>().values(),
            TimestampUnit::Nano => array.as_primitive::<TimestampNanosecondType>().values(),
        },
        _ => array.as_primitive::<Int64Type>().values(),
    }
}

/// The stored integers (such as days or milliseconds) of a date, time or timestamp column, as i64. `None` for other types.
pub(crate) fn ticks(array: &ArrayRef, ty: &DataType) -> Option<Int64Array> {
    let values = match ty {
        DataType::Date | DataType::Time => i32s(array, ty).iter().map(|v| *v as i64).collect::<Vec<_>>().into(),
        DataType::Timestamp(TimestampUnit::Milli) | DataType::TimestampLtz(TimestampUnit::Milli) => {
            array.as_primitive::<TimestampMillisecondType>().values().clone()
        }
        DataType::Timestamp(TimestampUnit::Micro) | DataType::TimestampLtz(TimestampUnit::Micro) => {
            array.as_primitive::<TimestampMicrosecondType>().values().clone()
        }
        DataType::Timestamp(TimestampUnit::Nano) | DataType::TimestampLtz(TimestampUnit::Nano) => {
            array.as_primitive::<TimestampNanosecondType>().values().clone()
        }
        _ => return None,
    };
    Some(Int64Array::new(values, array.nulls().cloned()))
}

/// Builds a date, time or timestamp column from its stored integers (such as days or milliseconds), which must be in range.
pub(crate) fn of_ticks(ticks: Int64Array, ty: &DataType) -> Result<ArrayRef, String> {
    Ok(match ty {
        DataType::Date => typed(ticks.unary::<_, Date32Type>(|v| v as i32), ty),
        DataType::Time => typed(ticks.unary::<_, Time32MillisecondType>(|v| v as i32), ty),
        DataType::Timestamp(unit) | DataType::TimestampLtz(unit) => match unit {
            TimestampUnit::Milli => typed(ticks.reinterpret_cast::<TimestampMillisecondType>(), ty),
            TimestampUnit::Micro => typed(ticks.reinterpret_cast::<TimestampMicrosecondType>(), ty),
            TimestampUnit::Nano => typed(ticks.reinterpret_cast::<TimestampNanosecondType>(), ty),
        },
        other => return Err(format!("{other} is not a date, time or timestamp type")),
    })
}

/// Builds a column of an integer-backed type from i64 values that are in its range.
pub(crate) fn from_longs(
    rows: usize,
    ty: &DataType,
    value: impl FnMut(usize) -> Result<Option<i64>, String>,
) -> Result<ArrayRef, String> {
    let (values, nulls) = collect_values(rows, value)?;
    finish_longs(values, nulls, ty)
}

#[inline(never)]
fn finish_longs(values: Vec<i64>, nulls: Option<NullBuffer>, ty: &DataType) -> Result<ArrayRef, String> {
    let longs = Int64Array::new(values.into(), nulls);
    match ty {
        DataType::Int8 => Ok(typed(longs.unary::<_, Int8Type>(|v| v as i8), ty)),
        DataType::Int16 => Ok(typed(longs.unary::<_, Int16Type>(|v| v as i16), ty)),
        DataType::Int32 => Ok(typed(longs.unary::<_, Int32Type>(|v| v as i32), ty)),
        DataType::Int64 => Ok(typed(longs, ty)),
        DataType::Date | DataType::Time | DataType::Timestamp(_) | DataType::TimestampLtz(_) => of_ticks(longs, ty),
        other => Err(format!("{other} is not represented as an integer")),
    }
}

/// An array of one row that holds `value`.
pub(crate) fn constant(value: &LiteralValue, ty: &DataType) -> Result<ArrayRef, String> {
    let mismatch = || format!("literal {value} is not of type {ty}");
    Ok(match (value, ty) {
        (LiteralValue::Null, _) => nulls(ty, 1),
        (LiteralValue::Boolean(v), DataType::Boolean) => Arc::new(BooleanArray::from(vec![*v])),
        (LiteralValue::Int(v), DataType::Int8) if i8::try_from(*v).is_err() => return Err(mismatch()),
        (LiteralValue::Int(v), DataType::Int16) if i16::try_from(*v).is_err() => return Err(mismatch()),
        (LiteralValue::Int(v), DataType::Int32 | DataType::Date | DataType::Time) if i32::try_from(*v).is_err() => {
            return Err(mismatch());
        }
        (LiteralValue::Int(v), DataType::Float64) => Arc::new(Float64Array::from(vec![*v as f64])),
        (LiteralValue::Int(v), DataType::Float32) => Arc::new(Float32Array::from(vec![*v as f32])),
        (LiteralValue::Int(v), _) => from_longs(1, ty, |_| Ok(Some(*v))).map_err(|_| mismatch())?,
        (LiteralValue::Float(v), DataType::Float64) => Arc::new(Float64Array::from(vec![*v])),
        (LiteralValue::Float(v), DataType::Float32) => Arc::new(Float32Array::from(vec![*v as f32])),
        (LiteralValue::Decimal(v), DataType::Decimal { .. }) => typed(Decimal128Array::from(vec![*v]), ty),
        (LiteralValue::String(v), DataType::String) => Arc::new(StringArray::from(vec![v.as_str()])),
        (LiteralValue::Bytes(v), DataType::Bytes) => Arc::new(BinaryArray::from(vec![v.as_slice()])),
        (LiteralValue::Interval { months, days, nanos }, DataType::Interval) => {
            Arc::new(IntervalMonthDayNanoArray::from(vec![IntervalMonthDayNano::new(*months, *days, *nanos)]))
        }
        (LiteralValue::List(items), DataType::Array(item)) => {
            let values = items.iter().map(|v| constant(v, item)).collect::<Result<Vec<_>, _>>()?;
            let arrow_schema::DataType::List(field) = ty.to_arrow() else { return Err(mismatch()) };
            let values = concat(&values, item)?;
            Arc::new(ListArray::new(field, OffsetBuffer::from_lengths([values.len()]), values, None))
        }
        (LiteralValue::List(items), DataType::Row(fields)) if items.len() == fields.len() => {
            let columns = items.iter().zip(fields).map(|(v, f)| constant(v, &f.ty)).collect::<Result<Vec<_>, _>>()?;
            row_of(ty, columns, None, 1)?
        }
        _ => return Err(mismatch()),
    })
}

pub(crate) fn concat(parts: &[ArrayRef], ty: &DataType) -> Result<ArrayRef, String> {
    if parts.is_empty() {
        return Ok(new_empty_array(&ty.to_arrow()));
    }
    let parts: Vec<&dyn Array> = parts.iter().map(|p| p.as_ref()).collect();
    crate::select::concat(&parts).map_err(|e| e.to_string())
}

/// A ROW column from its fields.
pub(crate) fn row_of(
    ty: &DataType,
    columns: Vec<ArrayRef>,
    nulls: Option<NullBuffer>,
    rows: usize,
) -> Result<ArrayRef, String> {
    let arrow_schema::DataType::Struct(fields) = ty.to_arrow() else { return Err(format!("{ty} is not a ROW")) };
    if fields.is_empty() {
        return Ok(Arc::new(StructArray::new_empty_fields(rows, nulls)));
    }
    StructArray::try_new(fields, columns, nulls).map(|a| Arc::new(a) as ArrayRef).map_err(|e| e.to_string())
}

/// Sets a ROW's field to NULL wherever the ROW itself is NULL, so that the arbitrary value stored there cannot fail a cast.
pub(crate) fn masked(column: &ArrayRef, rows: Option<&NullBuffer>) -> Result<ArrayRef, String> {
    let Some(rows) = rows else { return Ok(column.clone()) };
    arrow_select::nullif::nullif(column, &BooleanArray::new(!rows.inner(), None)).map_err(|e| e.to_string())
}
