//! Example user-defined SQL functions. Replace them with your own, and leave the module `edgeflow` unchanged.

mod edgeflow;

use edgeflow::{Context, Interval, Process};
use edgeflow::{aggregate, process, scalar, state, table};

/// Converts degrees Celsius to degrees Fahrenheit.
pub fn fahrenheit(celsius: f64) -> f64 {
    celsius * 1.8 + 32.0
}
scalar!(fahrenheit(f64) -> f64);

/// The part of a string before a separator, or NULL if the separator is missing.
pub fn before<'a>(text: &'a str, separator: &str) -> Option<&'a str> {
    text.split_once(separator).map(|(before, _)| before)
}
scalar!(before(&str, &str) -> Option<&str>);

/// A waveform without its mean.
pub fn centered(samples: &[f64]) -> Vec<f64> {
    let mean = samples.iter().sum::<f64>() / samples.len() as f64;
    samples.iter().map(|sample| sample - mean).collect()
}
scalar!(centered(&[f64]) -> Vec<f64>);

/// Each word of a string, with its length.
pub fn words(text: &str) -> Vec<(String, i32)> {
    text.split_whitespace().map(|word| (word.to_string(), word.chars().count() as i32)).collect()
}
table!(words(&str) -> (word: String, length: i32));

/// The accumulator of an example aggregate function, the geometric mean: the n-th root of the product of n values.
#[derive(Default)]
pub struct GeometricMean {
    logarithms: f64,
    count: i64,
}
state!(GeometricMean { logarithms, count });

impl GeometricMean {
    pub fn add(&mut self, value: f64) {
        self.logarithms += value.ln();
        self.count += 1;
    }

    /// Retracts a value that was added. Only needed for queries with updating input.
    pub fn remove(&mut self, value: f64) {
        self.logarithms -= value.ln();
        self.count -= 1;
    }

    pub fn merge(&mut self, other: GeometricMean) {
        self.logarithms += other.logarithms;
        self.count += other.count;
    }

    pub fn result(&self) -> Option<f64> {
        (self.count > 0).then(|| (self.logarithms / self.count as f64).exp())
    }
}
aggregate!(geometric_mean(f64) -> Option<f64>, GeometricMean, remove);

/// An example process table function. It reports a machine's peak once the machine has been silent for `quiet`.
#[derive(Default)]
pub struct Episode {
    peak: f64,
}
state!(Episode { peak });

impl Process for Episode {
    type Input = (f64,);
    type Arguments = (Interval,);
    type Output = (f64,);

    fn on_row(&mut self, (mm_s,): (f64,), context: &mut Context<Self>) {
        let (quiet,) = *context.arguments();
        self.peak = self.peak.max(mm_s);
        context.set_timer("quiet", context.time() + quiet);
    }

    fn on_timer(&mut self, _name: &str, context: &mut Context<Self>) {
        context.emit((self.peak,));
        context.clear_all();
    }
}
process!(episodes(TABLE(mm_s), quiet) -> (peak), Episode);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn water_boils_at_212_degrees() {
        assert_eq!(fahrenheit(100.0), 212.0);
    }

    #[test]
    fn words_come_with_their_lengths() {
        assert_eq!(words("über  alles"), [("über".to_string(), 4), ("alles".to_string(), 5)]);
    }

    #[test]
    fn mean_excludes_removed_values() {
        let mut mean = GeometricMean::default();
        [2.0, 8.0, 100.0].into_iter().for_each(|value| mean.add(value));
        mean.remove(100.0);
        assert!((mean.result().unwrap() - 4.0).abs() < 1e-9);
        assert_eq!(GeometricMean::default().result(), None);
    }
}
