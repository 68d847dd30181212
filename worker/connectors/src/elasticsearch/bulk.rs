//! A bulk request and its response, which has a status for each item. Items that the service is too busy for are
//! retried; rejected items are handled according to `'failure-handler'`.
//!
//! A request has one item for each document, and the next request waits until all items of this one are done. So a
//! retried item never overwrites a newer row.

use super::action::BulkActionEncoder;
use super::options::ElasticsearchOptions;
use crate::connector::TableDeclaration;
use crate::delivery::web::{self, StatusClass, WebResponse, WebService};
use crate::delivery::{DeliveryOutcome, DeliveryPayload, EncodedRows};
use crate::error::Result;
use crate::{Sink, SubtaskContext};
use bytes::Bytes;
use ef_proto::connector::OnClientError;
use ef_proto::schema::Schema;
use reqwest::StatusCode;
use reqwest::header::HeaderMap;
use serde_json::Value;

/// `filter_path` makes the service omit the response fields that are not read here.
const PATH: &str =
    "/_bulk?filter_path=errors,items.*.status,items.*.error.type,items.*.error.reason,items.*.error.caused_by.reason";

pub fn open(
    parsed: &ElasticsearchOptions,
    table: &TableDeclaration<'_>,
    schema: &Schema,
    place: &SubtaskContext,
) -> Result<Box<dyn Sink>> {
    let service = Bulk { on_refusal: parsed.common.on_refusal };
    let actions = BulkActionEncoder::new(parsed, table, schema)?;
    let key = parsed.api_key.as_ref().map(|key| format!("ApiKey {key}"));
    web::open(actions, service, &parsed.common, PATH, "application/x-ndjson", key, place)
}

/// Builds Elasticsearch bulk requests, and interprets their responses.
struct Bulk {
    on_refusal: OnClientError,
}

impl WebService for Bulk {
    type Parcel = EncodedRows;

    /// Maximum bytes read of a bulk response. Large, because each item may have an error reason.
    const ANSWER_BYTES: usize = 16 << 20;

    fn body(&self, rows: &EncodedRows, _: &mut HeaderMap) -> Bytes {
        rows.bytes.clone().into()
    }

    fn judge(&mut self, rows: &mut EncodedRows, answer: &WebResponse) -> DeliveryOutcome {
        if StatusClass::of(answer.status) != StatusClass::Delivered {
            return answer.judge(rows, self.on_refusal);
        }
        let parsed_body: Value = serde_json::from_slice(&answer.body).unwrap_or_default();
        if parsed_body["errors"] == Value::Bool(false) {
            return DeliveryOutcome::Delivered;
        }
        let Some(items) = parsed_body["items"].as_array().filter(|items| items.len() as u64 == rows.rows()) else {
            return answer.again("the answer is not a bulk response");
        };
        let verdicts: Vec<StatusClass> = items.iter().map(verdict).collect();
        let count = |wanted| verdicts.iter().filter(|verdict| **verdict == wanted).count() as u64;
        let first = |wanted| {
            let at = verdicts.iter().position(|verdict| *verdict == wanted).unwrap_or_default();
            let action = rows.get(at).and_then(|row| row.split(|byte| *byte == b'\n').next()).unwrap_or_default();
            answer.hide(format!("{}: {}", String::from_utf8_lossy(action), reason(&items[at])).as_bytes())
        };
        let (again, refused) = (count(StatusClass::Again), count(StatusClass::Refused));
        let outcome = match (again, refused) {
            (0, 0) => return DeliveryOutcome::Delivered,
            (_, 0) => answer.again(&format!(
                "{again} of {} items failed temporarily: {}",
                items.len(),
                first(StatusClass::Again)
            )),
            _ => answer.refused(refused, &first(StatusClass::Refused), self.on_refusal),
        };
        rows.retain(|row| verdicts[row] == StatusClass::Again);
        outcome
    }
}

/// Classifies an item like `{"index":{"status":201}}`. Deleting a missing document counts as success.
fn verdict(item: &Value) -> StatusClass {
    let action = item.as_object().and_then(|item| item.iter().next());
    let Some((name, parsed_body)) = action else { return StatusClass::Again };
    let status = parsed_body["status"].as_u64().and_then(|status| StatusCode::from_u16(status as u16).ok());
    match status {
        Some(StatusCode::NOT_FOUND) if name == "delete" => StatusClass::Delivered,
        Some(status) => StatusClass::of(status),
        None => StatusClass::Again,
    }
}

fn reason(item: &Value) -> String {
    let parsed_body = item.as_object().and_then(|item| item.values().next()).unwrap_or(&Value::Null);
    let error = &parsed_body["error"];
    let words = [&parsed_body["status"], &error["type"], &error["reason"], &error["caused_by"]["reason"]];
    let words = words.into_iter().filter(|word| !word.is_null());
    words.map(|word| word.as_str().map_or_else(|| word.to_string(), str::to_owned)).collect::<Vec<_>>().join(": ")
}

#[cfg(test)]
mod tests;
