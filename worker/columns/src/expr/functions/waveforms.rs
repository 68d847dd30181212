//! Waveforms as arrays of numbers: SAMPLES decodes them from bytes, and ARRAY_RMS and its relatives compute their statistics.

use super::{LiteralArguments, ParsedArgumentCache};
use crate::expr::value::{ColumnOrConstant, Kernel, build};
use arrow_array::builder::{Float32Builder, ListBuilder};
use arrow_array::cast::AsArray;
use arrow_array::types::{Float32Type, Float64Type};
use arrow_array::{Array, BinaryArray};
use ef_proto::function::Builtin;
use ef_proto::schema::DataType;
use std::sync::Arc;

/// Copies the non-NULL items of a row's array into `samples`. Returns the number of NULL items, or `None` for a NULL array.
pub(super) fn read(arrays: &ColumnOrConstant, row: usize, samples: &mut Vec<f64>) -> Option<usize> {
    let lists = arrays.array().as_list::<i32>();
    let row = if arrays.is_constant() { 0 } else { row };
    if lists.is_null(row) {
        return None;
    }

    let range = lists.value_offsets()[row] as usize..lists.value_offsets()[row + 1] as usize;
    samples.clear();
    match lists.values().as_primitive_opt::<Float32Type>() {
        Some(floats) => samples.extend(floats.values()[range.clone()].iter().map(|value| f64::from(*value))),
        None => samples.extend_from_slice(&lists.values().as_primitive::<Float64Type>().values()[range.clone()]),
    }

    if let Some(nulls) = lists.values().nulls() {
        let mut valid = range.clone().map(|at| nulls.is_valid(at));
        samples.retain(|_| valid.next() == Some(true));
    }
    Some(range.len() - samples.len())
}

pub(super) fn kernel(function: Builtin, literals: &LiteralArguments) -> Result<Kernel, String> {
    if function == Builtin::Samples {
        return samples(literals);
    }
    Ok(Box::new(move |args, rows| {
        let mut samples = Vec::new();
        build::<Float64Type>(rows, &DataType::Float64, |row| {
            Ok(read(&args[0], row, &mut samples).and_then(|_| statistic(function, &samples)))
        })
    }))
}

/// Returns `None` where the statistic is undefined, such as the kurtosis of a constant.
fn statistic(function: Builtin, samples: &[f64]) -> Option<f64> {
    let first = *samples.first()?;
    let count = samples.len() as f64;
    // Relative to the first sample, so that a constant has a deviation of exactly 0.
    let mean = || first + samples.iter().map(|value| value - first).sum::<f64>() / count;
    let moment =
        |around: f64, power: i32| samples.iter().map(|value| (value - around).powi(power)).sum::<f64>() / count;
    let standardized = |power: i32| {
        let mean = mean();
        let variance = moment(mean, 2);
        (variance != 0.0).then(|| moment(mean, power) / variance.sqrt().powi(power))
    };

    match function {
        Builtin::ArraySum => Some(samples.iter().sum()),
        Builtin::ArrayAvg => Some(samples.iter().sum::<f64>() / count),
        Builtin::ArrayRms => Some(moment(0.0, 2).sqrt()),
        Builtin::ArrayStddevPop => Some(moment(mean(), 2).sqrt()),
        Builtin::ArrayStddevSamp => (count > 1.0).then(|| (moment(mean(), 2) * count / (count - 1.0)).sqrt()),
        Builtin::ArraySkewness => standardized(3),
        _ => standardized(4).map(|kurtosis| kurtosis - 3.0),
    }
}

/// A PCM sample encoding, named as in FFmpeg.
struct SampleEncoding {
    /// `s` (signed), `u` (unsigned) or `f` (floating point).
    kind: u8,
    bytes: usize,
    is_big_endian: bool,
}

impl SampleEncoding {
    fn parse(name: &str) -> Result<SampleEncoding, String> {
        let lower = name.to_ascii_lowercase();
        let (kind, bytes, order) = match lower.as_bytes() {
            [kind @ (b's' | b'u'), b'8'] => (kind, 1, &b"le"[..]),
            [kind @ (b's' | b'u'), b'1', b'6', order @ ..] => (kind, 2, order),
            [kind @ (b's' | b'u'), b'2', b'4', order @ ..] => (kind, 3, order),
            [kind @ (b's' | b'u' | b'f'), b'3', b'2', order @ ..] => (kind, 4, order),
            [kind @ b'f', b'6', b'4', order @ ..] => (kind, 8, order),
            _ => (&0, 0, &b""[..]),
        };

        if order != b"le" && order != b"be" {
            return Err(format!(
                "'{name}' is not a sample encoding; accepted: 's8', 'u8', or s16, u16, s24, u24, s32, u32, f32 or f64 \
                 followed by le or be, as in 's16le'"
            ));
        }
        Ok(SampleEncoding { kind: *kind, bytes, is_big_endian: order == b"be" })
    }

    fn decode(&self, sample: &[u8]) -> f32 {
        let push = |bits: u64, byte: &u8| bits << 8 | u64::from(*byte);
        let bits = if self.is_big_endian { sample.iter().fold(0, push) } else { sample.iter().rfold(0, push) };
        let unused = 64 - 8 * self.bytes;
        match (self.kind, self.bytes) {
            (b's', _) => ((bits << unused) as i64 >> unused) as f32,
            (b'u', _) => bits as f32,
            (_, 4) => f32::from_bits(bits as u32),
            _ => f64::from_bits(bits) as f32,
        }
    }
}

/// SAMPLES. The result is NULL if the last sample is incomplete.
fn samples(literals: &LiteralArguments) -> Result<Kernel, String> {
    let fixed = literals.text(1).map(SampleEncoding::parse).transpose()?;
    Ok(Box::new(move |args, rows| {
        let blocks = args[0].cells::<BinaryArray>();
        let names = args[1].texts();
        let mut encodings = ParsedArgumentCache::new(fixed.as_ref(), SampleEncoding::parse);
        let mut out = ListBuilder::new(Float32Builder::new());

        for row in 0..rows {
            let encoding = names.get(row).map(|name| encodings.of(name)).transpose()?;
            let block = blocks.get(row).zip(encoding).filter(|(block, it)| block.len().is_multiple_of(it.bytes));
            if let Some((block, encoding)) = block {
                block
                    .chunks_exact(encoding.bytes)
                    .for_each(|sample| out.values().append_value(encoding.decode(sample)));
            }
            out.append(block.is_some());
        }
        Ok(Arc::new(out.finish()))
    }))
}
