//! Connector options that were added after their protobuf messages were frozen; stored plans depend on those messages.
//! An option without a field is sent as JSON alongside the message. So a new option needs only a struct field with
//! `#[serde(default)]`, and the line that parses it.

use super::fault::WireError;
use crate::compact::CompactCollect;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

/// Returns, as JSON, the options of `value` that its protobuf message has no field for. `known` is `value` after a
/// round trip through that message. Empty if there are none.
pub(super) fn beside<T: Serialize>(value: &T, known: Result<T, WireError>) -> String {
    let Ok(known) = known else { return String::new() };
    let json = |value: &T| serde_json::to_value(value).expect("options are names, strings and numbers");
    difference(&json(&known), &json(value)).map_or_else(String::new, |newer| newer.to_string())
}

/// Adds the connector options that were sent as JSON (`newer`) to those decoded from protobuf fields (`known`).
pub(super) fn with<T: Serialize + DeserializeOwned>(known: T, newer: &str) -> Result<T, WireError> {
    if newer.is_empty() {
        return Ok(known);
    }
    let fault = |error: serde_json::Error| WireError::new("newer", error.to_string());
    let mut all = serde_json::to_value(&known).map_err(fault)?;
    apply(&mut all, serde_json::from_str(newer).map_err(fault)?);
    serde_json::from_value(all).map_err(fault)
}

/// Builds an options struct from the fields that its protobuf message has. Fields added to the struct later get their defaults.
pub(super) fn build<T: DeserializeOwned>(fields: Map<String, Value>) -> Result<T, WireError> {
    serde_json::from_value(Value::Object(fields)).map_err(|error| WireError::new("", error.to_string()))
}

pub(super) fn put<T: Serialize>(fields: &mut Map<String, Value>, name: &str, value: &T) -> Result<(), WireError> {
    let value = serde_json::to_value(value).map_err(|error| WireError::new(name, error.to_string()))?;
    fields.insert(name.to_owned(), value);
    Ok(())
}

/// Returns `value` unchanged. `_field` only drives type inference.
pub(super) fn typed<T, F>(_field: fn(&T) -> &F, value: F) -> F {
    value
}

fn difference(old: &Value, new: &Value) -> Option<Value> {
    match (old, new) {
        (Value::Object(old), Value::Object(new)) => {
            let of = |(name, new): (&String, &Value)| {
                let newer = old.get(name).map_or_else(|| Some(new.clone()), |old| difference(old, new));
                Some((name.clone(), newer?))
            };
            let newer: Map<String, Value> = new.iter().filter_map(of).compact_collect();
            (!newer.is_empty()).then_some(Value::Object(newer))
        }
        _ => (old != new).then(|| new.clone()),
    }
}

fn apply(all: &mut Value, newer: Value) {
    match (all, newer) {
        (Value::Object(all), Value::Object(newer)) => {
            for (name, newer) in newer {
                apply(all.entry(name).or_insert(Value::Null), newer);
            }
        }
        (all, newer) => *all = newer,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde::Deserialize;

    /// Nested connector options for tests. `retries` stands for an option that was added in a later release.
    #[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
    struct Server {
        host: String,
        #[serde(default)]
        retries: Option<u32>,
    }

    /// Connector options for tests. `pace` stands for an option that was added in a later release.
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    struct Options {
        server: Server,
        topics: Vec<String>,
        #[serde(default)]
        pace: Option<u64>,
    }

    /// Keeps only the options that have a field in the protobuf message.
    fn frozen(options: &Options) -> Result<Options, WireError> {
        let mut fields = Map::new();
        put(&mut fields, "server", &Server { host: options.server.host.clone(), retries: None })?;
        put(&mut fields, "topics", &options.topics)?;
        build(fields)
    }

    #[test]
    fn newer_options_travel_beside_the_frozen_ones() {
        let server = Server { host: "a".into(), retries: None };
        let old = Options { server, topics: vec!["t".into()], pace: None };
        assert_eq!(beside(&old, frozen(&old)), "", "an older program reads the same bytes");
        let mut new = Options { pace: Some(5), ..old.clone() };
        new.server.retries = Some(3);
        let newer = beside(&new, frozen(&new));
        assert_eq!(newer, r#"{"pace":5,"server":{"retries":3}}"#);
        assert_eq!(with(frozen(&new).expect("it reads"), &newer), Ok(new));
        assert!(with(old, r#"{"pace":"fast"}"#).is_err());
    }
}
