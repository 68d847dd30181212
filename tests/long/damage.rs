//! More rounds of random damage to every kind of stored file.

use crate::full::damage::ingest_logs::{self, Sender};
use crate::full::damage::{bridge_logs, checkpoints, coordinator_log, parquet_files, registry};

const ROUNDS: usize = 40;

#[test]
fn ingest_logs_survive_much_random_damage() {
    ingest_logs::check_random_damage(Sender::webhook(), ROUNDS);
    ingest_logs::check_random_damage(Sender::broker(), ROUNDS);
}

#[test]
fn bridge_logs_survive_much_random_damage() {
    bridge_logs::check_random_damage(ROUNDS);
}

#[test]
fn damaged_checkpoints_never_give_wrong_rows() {
    checkpoints::check_random_damage("hashmap", ROUNDS);
    checkpoints::check_random_damage("rocksdb", ROUNDS);
}

#[test]
fn damaged_coordinator_logs_never_give_wrong_rows() {
    coordinator_log::check_random_damage(ROUNDS);
}

#[test]
fn damaged_parquet_files_and_registries_never_give_wrong_values() {
    parquet_files::check_random_damage(4 * ROUNDS);
    registry::check_random_damage(25 * ROUNDS);
}
