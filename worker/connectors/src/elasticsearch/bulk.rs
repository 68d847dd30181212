//! A bulk request and its response, which has a status for each item. Items that the service is too busy for are
//! retried, and only the rejected items are reported as rejected rows.
//!
//! A request has one item for each document, and the next request waits until all items of this one are done. So a
//! retried item never overwrites a newer row.

use super::action::BulkActionEncoder;
use super::options::ElasticsearchOptions;
use crate::Sink;
use crate::connector::OpenContext;
use crate::delivery::EncodedRows;
use crate::delivery::response::{ResponseVerdict, StatusClass, WebResponse};
use crate::delivery::web::{self, WebService};
use crate::error::Result;
use bytes::Bytes;
use ef_proto::schema::Schema;
use reqwest::StatusCode;
use reqwest::header::HeaderMap;
use serde_json::Value;

/// `filter_path` makes the service omit the response fields that are not read here.
const PATH: &str = "/_bulk?filter_path=errors,items.*.status,items.*.failure_store,items.*.error.type,items.*.error.reason,\
                    items.*.error.caused_by.reason";

pub fn open(parsed: &ElasticsearchOptions, schema: &Schema, opening: &OpenContext<'_>) -> Result<Box<dyn Sink>> {
    let actions = BulkActionEncoder::new(parsed, &opening.table, schema)?;
    let key = parsed.api_key.as_ref().map(|key| format!("ApiKey {key}"));
    web::open(
        actions,
        Bulk { row_names_index: parsed.index.reads_row() },
        &parsed.common,
        &format!("{}{PATH}", parsed.path_prefix),
        "application/x-ndjson",
        key,
        opening,
    )
}

/// Builds Elasticsearch bulk requests, and interprets their responses.
struct Bulk {
    /// The index name comes from the row, so an index that takes no writes is the fault of the rows that name it.
    row_names_index: bool,
}

impl Bulk {
    /// Classifies an item. Deleting a missing document counts as success, and so does creating one that exists.
    fn verdict(&self, item: &Value) -> StatusClass {
        let status = result(item)["status"].as_u64().and_then(|status| StatusCode::from_u16(status as u16).ok());
        match status {
            _ if is_in_failure_store(result(item)) => StatusClass::Refused,
            Some(StatusCode::NOT_FOUND) if item.get("delete").is_some() => StatusClass::Delivered,
            Some(StatusCode::CONFLICT) if item.get("create").is_some() => StatusClass::Delivered,
            Some(status) => self.classify(status, &result(item)["error"]),
            None => StatusClass::Again,
        }
    }

    /// Classifies the status and the error of an item or a request.
    fn classify(&self, status: StatusCode, error: &Value) -> StatusClass {
        match StatusClass::of(status) {
            StatusClass::Refused | StatusClass::Misconfigured if blames_index(error) => {
                if self.row_names_index {
                    StatusClass::Refused
                } else {
                    StatusClass::Misconfigured
                }
            }
            StatusClass::Refused if remedy(error).is_some() => StatusClass::Misconfigured,
            class => class,
        }
    }
}

impl WebService for Bulk {
    type Parcel = EncodedRows;

    /// Maximum bytes read of a bulk response. Large, because each item may have an error reason.
    const ANSWER_BYTES: usize = 16 << 20;

    fn body(&self, items: &EncodedRows, rows: &[usize], _: &mut HeaderMap) -> Bytes {
        items.concat(rows).into()
    }

    fn judge(&mut self, sent: &EncodedRows, rows: &[usize], answer: &WebResponse) -> ResponseVerdict {
        let parsed_body: Value = serde_json::from_slice(&answer.body).unwrap_or_default();
        match self.classify(answer.status, &parsed_body["error"]) {
            StatusClass::Delivered => {}
            class if class == StatusClass::of(answer.status) => return answer.by_status(),
            class => return ResponseVerdict::Whole(class, explanation(&parsed_body, answer)),
        }

        let items = parsed_body["items"].as_array();
        let has_diverted = items.is_some_and(|items| items.iter().map(result).any(is_in_failure_store));
        if parsed_body["errors"] == Value::Bool(false) && !has_diverted {
            return ResponseVerdict::Whole(StatusClass::Delivered, String::new());
        }

        let Some(items) = items.filter(|items| items.len() == rows.len()) else {
            return ResponseVerdict::Whole(StatusClass::Again, "the server's answer is not a bulk response".into());
        };

        let status = |(item, row): (&Value, &usize)| match self.verdict(item) {
            StatusClass::Delivered => (StatusClass::Delivered, String::new()),
            class => {
                let action = sent.row(*row).split(|byte| *byte == b'\n').next().unwrap_or_default();
                (class, format!("{}: {}", answer.hide(action), explanation(result(item), answer)))
            }
        };
        ResponseVerdict::PerRow(items.iter().zip(rows).map(status).collect())
    }

    /// The document, or the action of a deletion.
    fn raw(items: &EncodedRows, row: usize) -> &[u8] {
        items.row(row).trim_ascii_end().rsplit(|byte| *byte == b'\n').next().unwrap_or_default()
    }
}

/// The result of an item like `{"index":{"status":201}}`, which is under the name of its action.
fn result(item: &Value) -> &Value {
    item.as_object().and_then(|item| item.values().next()).unwrap_or(&Value::Null)
}

/// Whether a data stream has refused the document and kept it aside, which it reports as a success.
fn is_in_failure_store(result: &Value) -> bool {
    result["failure_store"] == "used"
}

/// Whether the error is about one index: it is missing, closed or read-only, or its name is invalid.
fn blames_index(error: &Value) -> bool {
    match error["type"].as_str() {
        Some("index_not_found_exception" | "index_closed_exception" | "invalid_index_name_exception") => true,
        // A block of the whole cluster has the same type.
        Some("cluster_block_exception") => error["reason"].as_str().is_some_and(|reason| reason.starts_with("index [")),
        _ => false,
    }
}

/// The remedy for an error that has the status 400 although the document is valid. None: the error is not of that kind.
fn remedy(error: &Value) -> Option<&'static str> {
    // The refusal of a data stream has no type of its own.
    let needs_create =
        error["reason"].as_str().is_some_and(|reason| reason.starts_with("only write ops with an op_type of create"));
    match error["type"].as_str()? {
        "illegal_argument_exception" if needs_create => Some("expected 'sink.op-type' = 'create' for a data stream"),
        "index_closed_exception" => Some("expected an open index"),
        _ => None,
    }
}

/// The status and the error in the result of an item or a request, without secrets.
fn explanation(result: &Value, answer: &WebResponse) -> String {
    if is_in_failure_store(result) {
        return "the data stream has refused the document, and its failure store has the reason".into();
    }

    let error = &result["error"];
    let words = [&result["status"], &error["type"], &error["reason"], &error["caused_by"]["reason"]];
    let words = words.into_iter().filter(|word| !word.is_null());
    let words: Vec<String> = words.map(|word| word.as_str().map_or_else(|| word.to_string(), str::to_owned)).collect();
    let remedy = remedy(error).map_or_else(String::new, |remedy| format!("; {remedy}"));
    answer.hide(words.join(": ").as_bytes()) + &remedy
}

#[cfg(test)]
mod tests;
