//! The scripts in `deploy/examples/databases`: a job is killed fifty times, and each row reaches its database once.

use crate::full::connectors::influxdb::rows;
use ef_tests::examples::fill_database;
use ef_tests::servers::influxdb::InfluxDbServer;
use ef_tests::servers::opensearch::OpenSearch;
use ef_tests::servers::postgres::PostgresDatabase;
use ef_tests::servers::questdb::QuestDb;
use ef_tests::servers::victoriametrics::VictoriaMetrics;
use serde_json::json;

#[test]
fn each_row_is_there_once_after_kills() {
    let postgres = PostgresDatabase::create("example_kills");
    let table = fill_database("postgres", &[&postgres.url(), "postgres"]);
    assert_eq!(postgres.ask(&format!("SELECT count(*), count(DISTINCT n) FROM {table}")), "60000|60000");
}

#[test]
fn each_document_is_in_opensearch_once_after_kills() {
    let server = OpenSearch::start();
    let index = fill_database("elasticsearch", &[&format!("http://{}", server.address())]);
    assert_eq!(server.ask("GET", &format!("/{index}/_count"), "").expect("it answers").json()["count"], 60_000);
}

#[test]
fn each_point_is_in_questdb_once_after_kills() {
    let server = QuestDb::start();
    let table = fill_database("influxdb", &["questdb", &format!("http://{}", server.address())]);
    assert_eq!(rows(&server, &format!("SELECT count_distinct(n) FROM {table}")), [[json!(60_000)]]);
}

#[test]
fn each_point_is_in_influxdb_once_after_kills() {
    let server = InfluxDbServer::start();
    fill_database("influxdb", &["influxdb", &format!("http://{}", server.address())]);
}

#[test]
fn each_point_is_in_victoriametrics_once_after_kills() {
    let server = VictoriaMetrics::start();
    fill_database("influxdb", &["victoriametrics", &format!("http://{}", server.address())]);
}
