//! The random SQL tests of the full tier, with further seeds and more data.

use crate::full::sql::{random_queries, readings};

#[test]
fn further_random_queries_match_duckdb() {
    random_queries::check_seeds(&[4, 5, 6, 7, 8, 9, 10, 11, 12]);
}

#[test]
fn time_series_aggregates_of_many_sensors_match_recomputation() {
    readings::check_file(readings::STREAMS);
}
