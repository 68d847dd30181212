//! A module for tests, which takes the place of the Rust template's `lib.rs`.

mod cases;
mod edgeflow;

use edgeflow::{Context, Date, Process, State, Timestamp, aggregate, process, scalar, state, table};

process!(alarm(TABLE(v), high, low, delay) -> (raised, peak), cases::Alarm);
process!(silence(TABLE(), quiet) -> (readings), cases::Silence);
process!(trip(TABLE(v), parked) -> (duration_ms, distance), cases::Trip);
process!(basket(TABLE(item), patience) -> (event, items), cases::Basket);

type AllTypes = (Option<bool>, Option<i16>, Option<String>, Option<Date>, Option<Vec<f32>>);

/// Emits each row, then its arguments.
#[derive(Default)]
struct Echo {}
state!(Echo {});

impl Process for Echo {
    type Input = AllTypes;
    type Arguments = (Option<String>, Vec<f32>);
    type Output = AllTypes;

    fn on_row(&mut self, row: AllTypes, context: &mut Context<Self>) {
        let (label, weights) = context.arguments().clone();
        context.emit(row);
        context.emit((None, None, label, None, Some(weights)));
    }
}
process!(echo(TABLE(b, n, s, d, a), label, weights) -> (b, n, s, d, a), Echo);

#[derive(Default)]
struct Latest {
    time: Timestamp,
}
state!(Latest { time });

impl Process for Latest {
    const STATE_VERSION: u32 = 12;
    type Input = ();
    type Arguments = ();
    type Output = (Timestamp,);

    fn on_row(&mut self, _row: (), context: &mut Context<Self>) {
        context.emit((std::mem::replace(&mut self.time, context.time()),));
    }

    /// Takes the count of `silence` as seconds.
    fn upgrade(_version: u32, bytes: &mut &[u8]) -> Latest {
        Latest { time: Timestamp(i64::get(bytes) * 1_000) }
    }
}
process!(latest(TABLE()) -> (previous), Latest);

fn reversed(numbers: &[i16]) -> Vec<i16> {
    numbers.iter().rev().copied().collect()
}
scalar!(reversed(&[i16]) -> Vec<i16>);

fn pairs(numbers: &[f64]) -> Vec<(Vec<f64>,)> {
    numbers.chunks(2).map(|pair| (pair.to_vec(),)).collect()
}
table!(pairs(&[f64]) -> (pair: Vec<f64>));

#[derive(Default)]
struct Sums {
    sums: Vec<i64>,
}
state!(Sums { sums });

impl Sums {
    fn add(&mut self, numbers: &[i64]) {
        self.sums.resize(self.sums.len().max(numbers.len()), 0);
        self.sums.iter_mut().zip(numbers).for_each(|(sum, number)| *sum += number);
    }

    fn merge(&mut self, other: Sums) {
        self.add(&other.sums);
    }

    fn result(&self) -> Vec<i64> {
        self.sums.clone()
    }
}
aggregate!(sums(&[i64]) -> Vec<i64>, Sums);
