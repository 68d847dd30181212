//! A build that publishes before its checkpoint has completed fails the check of the exactly-once test.

use crate::quick::recovery::exactly_once::kill_and_compare;
use ef_tests::seed::seed;

/// The environment variable that enables a deliberate bug: sinks commit before their checkpoint has completed.
const EARLY: (&str, &str) = ("EDGEFLOW_TEST_COMMIT_BEFORE_COMPLETION", "1");

#[test]
fn publishing_before_completion_is_caught() {
    let seed = seed();
    // A kill rarely falls between a checkpoint's barrier and its completion; a few series of twenty kills make that
    // almost certain.
    let caught = (0..5).any(|i| kill_and_compare(seed.wrapping_add(i), "memory", Some(EARLY)).is_err());
    assert!(caught, "EDGEFLOW_SEED={seed}: the checker did not see rows published twice");
}
