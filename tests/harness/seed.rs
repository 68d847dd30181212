//! The seed of a test's data and faults, and the size of its run.

/// Makes every run of a test the same. `make test-long` sets a new `EDGEFLOW_SEED` each time.
const SEED_DEFAULT: u64 = 20_260_316;

/// Returns `EDGEFLOW_SEED`, or the fixed seed. The seed is printed, so that a failure can be reproduced.
pub fn seed() -> u64 {
    let seed = read_number("EDGEFLOW_SEED").unwrap_or(SEED_DEFAULT);
    println!("EDGEFLOW_SEED={seed}");
    seed
}

/// The number in this environment variable, if it is set.
pub fn read_number(variable: &str) -> Option<u64> {
    let text = std::env::var(variable).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{variable}: found `{text}`, expected a number")))
}
