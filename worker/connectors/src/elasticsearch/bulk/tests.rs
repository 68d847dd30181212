//! Tests of per-item responses.

use super::*;
use crate::connector::TableDeclaration;
use crate::delivery::testing::{self, schema};
use crate::elasticsearch::ElasticsearchConnector;
use crate::http::testing::{MockResponse, ReceivedRequest, service};
use crate::stdout::tests::place;
use arrow_array::{ArrayRef, Int64Array, RecordBatch};
use ef_proto::ids::Epoch;
use ef_proto::schema::DataType;
use std::sync::Arc;

/// Writes documents 1 to 5 and waits. Returns the ids in each request, the number of dropped rows, and the error.
fn write(
    does: impl Fn(usize, &ReceivedRequest) -> MockResponse + Send + Sync + 'static,
    more: &[(&str, &str)],
) -> (Vec<String>, u64, Option<String>) {
    let (url, said) = service(does);
    let columns = schema(&[("n", DataType::Int64)]);
    let table = TableDeclaration { name: "t", columns: &columns, primary_key: &["n".to_owned()], changelog: false };
    let pairs = [&[("hosts", url.as_str()), ("index", "i")][..], more].concat();
    let mut sink = testing::open(&ElasticsearchConnector, table, &pairs, &place()).expect("it opens");
    let column: ArrayRef = Arc::new(Int64Array::from_iter_values(1..6));
    sink.write(&RecordBatch::try_new(columns.to_arrow(), vec![column]).expect("it matches")).expect("gathered");
    let error = sink.prepare(Epoch(1)).err().map(|error| error.message);
    (said.try_iter().map(|got| ids(&got).join(" ")).collect(), sink.rows_dropped(), error)
}

fn ids(got: &ReceivedRequest) -> Vec<String> {
    let actions =
        got.body.lines().filter_map(|line| serde_json::from_str::<Value>(line).expect("JSON").get("index").cloned());
    actions.map(|action| action["_id"].as_str().expect("text").to_owned()).collect()
}

/// Responds with a status for each document; statuses of 400 and above have a reason.
fn answers(got: &ReceivedRequest, status: impl Fn(&str) -> u16) -> MockResponse {
    let item = |id: &String| match status(id) {
        status @ 400.. => format!(r#"{{"index":{{"status":{status},"error":{{"type":"odd","reason":"no {id}"}}}}}}"#),
        status => format!(r#"{{"index":{{"status":{status}}}}}"#),
    };
    let items: Vec<String> = ids(got).iter().map(item).collect();
    let errors = items.iter().any(|item| item.contains("error"));
    MockResponse::Responds(200, "", format!(r#"{{"errors":{errors},"items":[{}]}}"#, items.join(",")))
}

#[test]
fn only_what_the_service_was_too_busy_for_is_sent_again() {
    let does = |count: usize, got: &ReceivedRequest| {
        answers(got, |id| if count < 2 && (id == "2" || id == "4") { 429 } else { 201 })
    };
    let (sent, dropped, error) = write(does, &[]);
    assert_eq!((sent, dropped, error), (vec!["1 2 3 4 5".into(), "2 4".into(), "2 4".into()], 0, None));
}

#[test]
fn refused_items_fail_the_job_or_are_counted_while_the_others_arrive() {
    let does = |count: usize, got: &ReceivedRequest| {
        answers(got, |id| match id {
            "3" => 400,
            "4" if count == 0 => 503,
            _ => 200,
        })
    };
    let error = write(does, &[]).2.expect("it fails the job");
    assert!(error.contains(r#"{"index":{"_index":"i","_id":"3"}}: 400: odd: no 3"#), "{error}");
    let (sent, dropped, error) = write(does, &[("failure-handler", "ignore")]);
    assert_eq!((sent, dropped, error), (vec!["1 2 3 4 5".into(), "4".into()], 1, None));
}

#[test]
fn document_that_went_to_the_failure_store_is_a_rejected_row() {
    let does = |_: usize, got: &ReceivedRequest| {
        let mut items = vec![serde_json::json!({"index": {"status": 201}}); 5];
        if got.line.contains("items.*.failure_store") {
            items[2]["index"]["failure_store"] = "used".into();
        }
        MockResponse::Responds(200, "", serde_json::json!({"errors": false, "items": items}).to_string())
    };
    assert_eq!(write(does, &[("failure-handler", "ignore")]), (vec!["1 2 3 4 5".into()], 1, None));
    let error = write(does, &[]).2.expect("it fails the job");
    assert!(error.contains(r#""_id":"3"}}: the data stream has refused"#), "{error}");
}

#[test]
fn non_bulk_response_is_not_a_delivery() {
    let (sent, _, error) =
        write(|_, _| MockResponse::Responds(200, "", "<html>".into()), &[("sink.bulk-flush.backoff.max-retries", "1")]);
    assert_eq!(sent.len(), 2);
    assert!(error.expect("it gives up").contains("answer is not a bulk response"));
}

#[test]
fn deleting_a_missing_document_succeeds() {
    let verdict = |text: &str| Bulk { row_names_index: false }.verdict(&serde_json::from_str(text).expect("JSON"));
    assert_eq!(verdict(r#"{"delete":{"status":404}}"#), StatusClass::Delivered);
    assert_eq!(verdict(r#"{"index":{"status":404}}"#), StatusClass::Misconfigured);
    assert_eq!(verdict(r#"{}"#), StatusClass::Again);
}

#[test]
fn creating_an_existing_document_succeeds() {
    let verdict = |text: &str| Bulk { row_names_index: false }.verdict(&serde_json::from_str(text).expect("JSON"));
    assert_eq!(verdict(r#"{"create":{"status":409}}"#), StatusClass::Delivered);
    assert_eq!(verdict(r#"{"index":{"status":409}}"#), StatusClass::Refused);
}

#[test]
fn item_that_fails_because_of_the_index_or_the_login_is_not_dropped() {
    for (status, kind, reason, expected) in [
        (403, "security_exception", "no permissions", "no permissions"),
        (404, "index_not_found_exception", "no such index", "no such index"),
        (400, "index_closed_exception", "closed", "expected an open index"),
        (400, "invalid_index_name_exception", "must be lowercase", "must be lowercase"),
        (400, "illegal_argument_exception", "only write ops with an op_type of create are allowed", "'sink.op-type'"),
    ] {
        let item = serde_json::json!({"index": {"status": status, "error": {"type": kind, "reason": reason}}});
        let body = serde_json::json!({"errors": true, "items": vec![item; 5]}).to_string();
        let (sent, dropped, error) =
            write(move |_, _| MockResponse::Responds(200, "", body.clone()), &[("failure-handler", "ignore")]);
        assert_eq!((sent.len(), dropped), (1, 0), "{kind}");
        assert!(error.expect("it fails the job").contains(expected), "{kind}");
    }
}

#[test]
fn index_that_a_row_names_is_the_fault_of_that_row_but_a_login_is_not() {
    for (status, kind, reason, is_rejected) in [
        (404, "index_not_found_exception", "no such index [i-3]", true),
        (400, "index_closed_exception", "closed", true),
        (400, "invalid_index_name_exception", "must be lowercase", true),
        (403, "cluster_block_exception", "index [i-3] blocked by: [FORBIDDEN/8/index write (api)];", true),
        (403, "cluster_block_exception", "blocked by: [FORBIDDEN/6/cluster read-only (api)];", false),
        (403, "security_exception", "no permissions for [indices:data/write/bulk]", false),
        (400, "illegal_argument_exception", "only write ops with an op_type of create are allowed", false),
    ] {
        for fails_whole_request in [false, true] {
            let failed = serde_json::json!({"status": status, "error": {"type": kind, "reason": reason}});
            let does = move |_: usize, got: &ReceivedRequest| {
                if fails_whole_request && ids(got).contains(&"3".to_owned()) {
                    return MockResponse::Responds(status, "", failed.to_string());
                }
                let item = |id: &String| match id.as_str() {
                    "3" => serde_json::json!({"index": failed}),
                    _ => serde_json::json!({"index": {"status": 201}}),
                };
                let items: Vec<Value> = ids(got).iter().map(item).collect();
                MockResponse::Responds(200, "", serde_json::json!({"errors": true, "items": items}).to_string())
            };
            let (_, dropped, error) = write(does, &[("index", "i-{n}"), ("failure-handler", "ignore")]);
            assert_eq!((dropped, error.is_none()), (u64::from(is_rejected), is_rejected), "{reason}: {error:?}");
        }
    }
}

#[test]
fn path_prefix_precedes_the_bulk_path() {
    for prefix in ["search/v1", "/search/v1/"] {
        let does = |_: usize, got: &ReceivedRequest| match got.line.starts_with("POST /in/search/v1/_bulk?") {
            true => answers(got, |_| 201),
            false => MockResponse::Responds(404, "", got.line.clone()),
        };
        assert_eq!(write(does, &[("connection.path-prefix", prefix)]).2, None);
    }
}
