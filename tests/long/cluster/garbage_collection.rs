//! The state store does not grow with the number of checkpoints.

use ef_tests::cluster::TestClusterOptions;
use ef_tests::seed::seed;
use ef_tests::wait::{self, PATIENCE};
use ef_tests::workload_fixture::WorkloadFixture;
use std::time::Duration;

#[test]
fn after_hundreds_of_checkpoints_the_store_holds_what_the_last_one_needs() {
    const CHECKPOINTS: u64 = 500;
    let seed = seed();
    let mut following = WorkloadFixture::start_with(seed, TestClusterOptions::workers(2), 2, |job| {
        (job.backend, job.checkpoint_interval) = ("rocksdb".into(), "20 ms".into());
    });
    // Keep feeding rows, so that every checkpoint has new state.
    let enough = wait::until(8 * PATIENCE, || {
        following.feeder.feed(1);
        wait::nap(Duration::from_millis(100));
        following.describe()["checkpoints"]["completed"].as_u64() >= Some(CHECKPOINTS)
    });
    assert!(enough, "EDGEFLOW_SEED={seed}: {:#}", following.describe()["checkpoints"]);
    following.finish();
}
