//! SQL beyond the limits is rejected with little CPU time and memory.

use crate::full::access::fuzz_api::sql;
use crate::full::access::fuzz_api::{Service, rounds};
use serde_json::json;

#[test]
fn oversized_sql_is_rejected_cheaply() {
    let mut service = Service::start();
    for query in sql::oversized() {
        if service.explain(sql::TABLES, &query) != 400 {
            service.faults.push(format!("not rejected: {query:.300}"));
        }
    }
    for query in sql::explosive_but_valid() {
        assert_eq!(service.explain(sql::TABLES, &query), 200, "{query:.300}");
    }
    let repeated = json!({"sql": format!("SELECT '{}';", "${v}".repeat(50_000)), "vars": {"v": "x".repeat(100_000)}});
    assert_eq!(service.post("/explain", &repeated.to_string(), "a long variable").status, 400);
    let (rounds, mut rng) = rounds();
    for _ in 0..rounds {
        service.explain(sql::TABLES, &sql::grown(&mut rng));
    }
    service.finish();
}
