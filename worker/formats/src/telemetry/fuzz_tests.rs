//! Mutated messages never make a decoder panic, produce invalid columns, or affect the next message.
//!
//! `EDGEFLOW_FUZZ_ROUNDS` multiplies the number of messages, and `EDGEFLOW_SEED` selects other ones.

use super::tests::*;
use ef_proto::connector::{OnError, TelemetryFormat};
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use std::collections::HashSet;

const MESSAGES_PER_ROUND: u64 = 10_000;

fn mutated(corpus: &[Vec<u8>], rng: &mut SmallRng) -> Vec<u8> {
    let mut message = corpus.choose(rng).unwrap().clone();
    for _ in 0..rng.random_range(1..4) {
        let start = rng.random_range(0..=message.len());
        let end = message.len().min(start + [0, 1, 1, 1, 8, 999].choose(rng).unwrap());
        let other = corpus.choose(rng).unwrap();
        let from = rng.random_range(0..=other.len());
        let with = match rng.random_range(0..5) {
            0 => Vec::new(),
            1 => vec![rng.random()],
            2 => vec![*b"\0\xff\x7f\x80\\\" ,=\n09-".choose(rng).unwrap(); *[1, 1, 1, 9, 20].choose(rng).unwrap()],
            3 => message[start..end].iter().map(|byte| byte ^ (1 << rng.random_range(0..8))).collect(),
            _ => other[from..other.len().min(from + rng.random_range(1..40))].to_vec(),
        };
        message.splice(start..end, with);
    }
    message.truncate(4_096);
    message
}

/// Messages with a new kind of outcome join the corpus. The first sample is valid, and is read after each round.
fn fuzz(format: TelemetryFormat, mut corpus: Vec<Vec<u8>>) {
    let variable = |name, default| std::env::var(name).map_or(default, |text| text.parse::<u64>().unwrap());
    let (mut rng, mut outcomes) = (SmallRng::seed_from_u64(variable("EDGEFLOW_SEED", 1)), HashSet::new());
    let mut tables = [OnError::Skip, OnError::Null].map(|on_error| Table::new(format, on_error));
    let expected = tables[0].read(DBIRTH, &corpus[0]).unwrap();
    for round in 1..=variable("EDGEFLOW_FUZZ_ROUNDS", 1) {
        for _ in 0..MESSAGES_PER_ROUND {
            let message = mutated(&corpus, &mut rng);
            let topic = [DBIRTH, DDATA, DDATA, "spBv1.0/plant/NBIRTH/node", "spBv1.0/plant/NDEATH/node"]
                .choose(&mut rng)
                .unwrap();
            let outcome = tables[rng.random_range(0..2)].read(topic, &message).map(|rows| rows.to_string().len());
            let kind =
                outcome.map_err(|error| error.chars().filter(char::is_ascii_lowercase).take(24).collect::<String>());
            if outcomes.len() < 5_000 && outcomes.insert(kind) {
                corpus.push(message);
            }
        }
        tables.iter_mut().for_each(|table| assert_eq!(table.read(DBIRTH, &corpus[0]).as_ref(), Ok(&expected)));
        println!("{format:?}: {} messages, {} kinds of outcome", round * MESSAGES_PER_ROUND, outcomes.len());
    }
    assert!(outcomes.iter().filter(|kind| kind.is_ok()).count() > 3 && outcomes.iter().any(Result::is_err));
}

#[test]
fn influx() {
    fuzz(TelemetryFormat::Influx, vec![POINTS.into(), gzip(POINTS)]);
}

#[test]
fn cbor() {
    fuzz(TelemetryFormat::Cbor, vec![cbor_row(), edgex_binary()]);
}

#[test]
fn edgex() {
    fuzz(TelemetryFormat::Edgex, vec![EDGEX_REQUEST.into(), edgex_binary(), enveloped(&edgex_binary())]);
}

#[test]
fn sparkplug() {
    fuzz(TelemetryFormat::Sparkplug, vec![sparkplug_birth(), sparkplug_data()]);
}

#[test]
fn access_log() {
    fuzz(TelemetryFormat::AccessLog, vec![REQUESTS.into()]);
}
