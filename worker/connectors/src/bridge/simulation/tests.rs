//! Runs the simulation over many seeds, with and without planted bugs.

use super::{Bug, run_simulation, seeds};

#[test]
fn rows_count_once_whatever_is_lost_cut_or_restored() {
    let (mut read, mut acknowledged, mut disks, mut images, mut alone, mut lost) = (0, 0, 0, 0, 0, 0);
    for seed in seeds() {
        let world = run_simulation(seed, Bug::None).unwrap_or_else(|what| panic!("{what}"));
        read += world.state.rows.len();
        acknowledged += world.release_count;
        disks += world.sites.len() - 1;
        images += world.restored_images;
        alone += world.offline_checkpoints;
        lost += world.lost;
    }
    assert!(
        read > 20_000 && acknowledged > 2_000 && disks > 20 && images > 20 && alone > 200 && lost > 1_000,
        "{read} rows, {acknowledged} releases, {disks} new disks, {images} old images, {alone} checkpoints without a link, \
         {lost} rows dropped"
    );
}

#[test]
fn planted_bugs_are_found() {
    for (bug, expected) in [
        (Bug::AcknowledgesReceipt, "deleted below"),
        (Bug::SendsUncommitted, "is read before its checkpoint"),
        (Bug::DoesNotFence, "deleted below"),
        (Bug::ForgetsRefused, "and the cursor is at"),
        (Bug::DedupsByTime, "a row is read twice"),
        (Bug::DropsUncommitted, "is lost before its checkpoint"),
        (Bug::DropsSilently, "is asked for, and deleted below"),
        (Bug::CountsRecords, "rows are counted as lost of"),
        (Bug::ForgetsGivenUp, "and the cursor is at"),
    ] {
        let mut failures = (0..200).filter_map(|seed| run_simulation(seed, bug).err()).peekable();
        let first = failures.peek().cloned();
        assert!(failures.any(|what| what.contains(expected)), "{bug:?}: {first:?}");
    }
}
