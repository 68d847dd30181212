//! Frequency analysis of waveforms: FFT_MAGNITUDE, BAND_RMS, ENVELOPE and PEAK_FREQUENCY.
//!
//! Bin `k` of `n` samples has the frequency `k * rate / n`. A band includes the bins at both of its limits.

use super::waveforms;
use crate::expr::value::{ColumnOrConstant, Kernel, build};
use arrow_array::Float64Array;
use arrow_array::builder::{Float64Builder, ListBuilder};
use arrow_array::types::Float64Type;
use ef_proto::function::Builtin;
use ef_proto::schema::DataType;
use rustfft::num_complex::Complex64;
use rustfft::{Fft, FftPlannerScalar};
use std::f64::consts::TAU;
use std::ops::Range;
use std::sync::{Arc, Mutex, PoisonError};

/// The plans and buffers for waveforms of one length. The plans use no SIMD, so every processor gives the same results.
struct Transform {
    length: usize,
    /// An even number of real samples is transformed as half as many complex ones.
    forward: Arc<dyn Fft<f64>>,
    inverse: Option<Arc<dyn Fft<f64>>>,
    /// `exp(-2πik / length)` for the bins 0 to `length / 2`.
    twiddles: Vec<Complex64>,
    buffer: Vec<Complex64>,
    scratch: Vec<Complex64>,
    /// The bins 0 to `length / 2` of the last waveform.
    bins: Vec<Complex64>,
}

impl Transform {
    fn new(length: usize) -> Transform {
        let forward =
            FftPlannerScalar::new().plan_fft_forward(if length.is_multiple_of(2) { length / 2 } else { length });
        Transform {
            length,
            scratch: vec![Complex64::ZERO; forward.get_inplace_scratch_len()],
            forward,
            inverse: None,
            twiddles: (0..=length / 2).map(|bin| Complex64::cis(-TAU * bin as f64 / length as f64)).collect(),
            buffer: Vec::new(),
            bins: Vec::new(),
        }
    }

    fn compute_bins(&mut self, samples: &[f64]) {
        let half = self.length / 2;
        let is_even = self.length.is_multiple_of(2);
        self.buffer.clear();
        self.bins.clear();
        if is_even {
            self.buffer.extend(samples.as_chunks::<2>().0.iter().map(|pair| Complex64::new(pair[0], pair[1])))
        } else {
            self.buffer.extend(samples.iter().map(Complex64::from))
        }

        self.forward.process_with_scratch(&mut self.buffer, &mut self.scratch);
        if !is_even {
            return self.bins.extend_from_slice(&self.buffer[..=half]);
        }

        // Separate the spectra of the even and the odd samples, and combine them.
        self.buffer.push(self.buffer[0]);
        let pairs = self.buffer.iter().zip(self.buffer.iter().rev()).zip(&self.twiddles);
        self.bins.extend(pairs.map(|((bin, mirrored), twiddle)| {
            let even = bin + mirrored.conj();
            let odd = (bin - mirrored.conj()) * twiddle;
            Complex64::new(even.re + odd.im, even.im - odd.re) * 0.5
        }));
    }

    /// 2 for a bin that also stands for its negative frequency, and 1 for the mean and the Nyquist frequency.
    fn sides(&self, bin: usize) -> f64 {
        if bin == 0 || 2 * bin == self.length { 1.0 } else { 2.0 }
    }

    /// The amplitude of each bin: a sine wave of amplitude 1 gives 1.
    fn amplitudes(&mut self, samples: &[f64]) -> impl Iterator<Item = f64> {
        self.compute_bins(samples);
        let per_sample = 1.0 / self.length as f64;
        let this = &*self;
        this.bins.iter().enumerate().map(move |(at, bin)| bin.norm_sqr().sqrt() * this.sides(at) * per_sample)
    }

    /// Removes the mean, applies a periodic Hann window, and computes the bins. Returns the sum of the squared weights.
    fn compute_windowed_bins(&mut self, samples: &mut [f64]) -> f64 {
        remove_mean(samples);
        let mut power = 0.0;
        for (at, sample) in samples.iter_mut().enumerate() {
            let weight = 0.5 - 0.5 * self.twiddles[at.min(self.length - at)].re;
            *sample *= weight;
            power += weight * weight;
        }
        self.compute_bins(samples);
        power
    }

    fn power(&self, bin: usize) -> f64 {
        self.bins[bin].norm_sqr() * self.sides(bin)
    }

    fn band_rms(&mut self, samples: &mut [f64], band: Range<usize>) -> Option<f64> {
        let window = self.compute_windowed_bins(samples);
        let power = band.fold(0.0, |sum, bin| sum + self.power(bin));
        (window > 0.0).then(|| (power / (window * self.length as f64)).sqrt())
    }

    /// The strongest bin of the band, other than the mean. `None` for a constant waveform.
    fn peak(&mut self, samples: &mut [f64], band: Range<usize>) -> Option<usize> {
        self.compute_windowed_bins(samples);
        let bins = (band.start.max(1)..band.end).filter(|bin| self.power(*bin) > 0.0);
        bins.rev().max_by(|a, b| self.power(*a).total_cmp(&self.power(*b)))
    }

    /// The magnitude of the band's analytic signal (Hilbert transform).
    fn envelope(&mut self, samples: &mut [f64], band: Range<usize>) -> impl Iterator<Item = f64> {
        remove_mean(samples);
        self.compute_bins(samples);
        self.buffer.clear();
        self.buffer.resize(self.length, Complex64::ZERO);
        for bin in band {
            self.buffer[bin] = self.bins[bin] * (self.sides(bin) / self.length as f64);
        }
        let inverse = self.inverse.get_or_insert_with(|| FftPlannerScalar::new().plan_fft_inverse(self.length));
        inverse.process(&mut self.buffer);
        self.buffer.iter().map(|value| value.norm_sqr().sqrt())
    }
}

fn remove_mean(samples: &mut [f64]) {
    // Relative to the first sample, so that a constant becomes exactly 0.
    let first = samples[0];
    let mean = first + samples.iter().map(|sample| sample - first).sum::<f64>() / samples.len() as f64;
    samples.iter_mut().for_each(|sample| *sample -= mean);
}

/// A row's sample rate and the bins of its band. `None` if an argument is NULL, or the rate is not positive.
fn band(args: &[ColumnOrConstant], row: usize, length: usize) -> Result<Option<(f64, Range<usize>)>, String> {
    let number =
        |at: usize, default: f64| args.get(at).map_or(Some(default), |arg| arg.cells::<Float64Array>().get(row));
    let (Some(rate), Some(from), Some(to)) = (number(1, 1.0), number(2, 0.0), number(3, f64::INFINITY)) else {
        return Ok(None);
    };
    if !(0.0..=to).contains(&from) {
        return Err(format!("the band from {from} to {to} Hz is invalid; accepted: 0 <= from <= to"));
    }
    let bins = length / 2 + 1;
    let bin = |hertz: f64| hertz * length as f64 / rate;
    let band = (bin(from).ceil() as usize).min(bins)..(bin(to).floor() as usize).saturating_add(1).min(bins);
    Ok((rate > 0.0).then_some((rate, band)))
}

/// The result is NULL for an empty array, and for one with a NULL item, which would shift all later samples in time.
pub(super) fn kernel(function: Builtin) -> Kernel {
    let last: Mutex<Option<Transform>> = Mutex::new(None);
    Box::new(move |args, rows| {
        let mut last = last.lock().unwrap_or_else(PoisonError::into_inner);
        let mut samples = Vec::new();
        let mut arrays = ListBuilder::new(Float64Builder::new());
        let gives_arrays = matches!(function, Builtin::FftMagnitude | Builtin::Envelope);
        let mut values = Vec::new();

        let numbers = build::<Float64Type>(rows, &DataType::Float64, |row| {
            let is_complete = waveforms::read(&args[0], row, &mut samples) == Some(0) && !samples.is_empty();
            let length = samples.len();
            let Some((rate, band)) = band(args, row, length)?.filter(|_| is_complete) else {
                arrays.append_null();
                return Ok(None);
            };

            last.take_if(|transform| transform.length != length);
            let transform = last.get_or_insert_with(|| Transform::new(length));
            values.clear();
            match function {
                Builtin::BandRms => return Ok(transform.band_rms(&mut samples, band)),
                Builtin::PeakFrequency => {
                    return Ok(transform.peak(&mut samples, band).map(|bin| bin as f64 * rate / length as f64));
                }
                Builtin::FftMagnitude => values.extend(transform.amplitudes(&samples)),
                _ => values.extend(transform.envelope(&mut samples, band)),
            }

            arrays.values().append_slice(&values);
            arrays.append(true);
            Ok(None)
        })?;
        Ok(if gives_arrays { Arc::new(arrays.finish()) } else { numbers })
    })
}
