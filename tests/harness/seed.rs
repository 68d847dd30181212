//! The seed of a test's data.

use rand::Rng;

/// Returns `EDGEFLOW_SEED`, or a random seed. The seed is printed, so that a failure can be reproduced.
pub fn seed() -> u64 {
    let seed = match std::env::var("EDGEFLOW_SEED") {
        Ok(text) => text.parse().expect("EDGEFLOW_SEED is a number"),
        Err(_) => rand::rng().random(),
    };
    println!("EDGEFLOW_SEED={seed}");
    seed
}

/// Whether tests run their long versions, as `make long-test` requests with `EDGEFLOW_LONG`.
pub fn is_long() -> bool {
    std::env::var_os("EDGEFLOW_LONG").is_some()
}
