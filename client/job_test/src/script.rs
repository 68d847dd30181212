//! The format of `*.test.yaml`, as docs/guides/testing.md describes it. These types also serialize to JSON, which is
//! valid YAML, so that the job simulator can save a scenario as a test.

use serde::de::{Error as _, MapAccess, Visitor, value::MapAccessDeserializer};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Map, Value};
use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;

/// A test, or a whole file, whose settings are the defaults of its `tests`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct TestScript {
    #[serde(skip_serializing_if = "is_default")]
    pub name: String,
    #[serde(skip_serializing_if = "is_default")]
    pub job: Option<PathBuf>,
    #[serde(skip_serializing_if = "is_default")]
    pub variables: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "is_default")]
    pub parallelism: Option<u32>,
    #[serde(skip_serializing_if = "is_default")]
    pub start: Option<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub tolerance: Option<f64>,
    /// Sinks and counters.
    #[serde(skip_serializing_if = "is_default")]
    pub ignore: Vec<String>,
    /// A list of rows, or a path.
    #[serde(skip_serializing_if = "is_default")]
    pub lookups: BTreeMap<String, Value>,
    #[serde(skip_serializing_if = "is_default")]
    pub models: BTreeMap<String, PathBuf>,
    #[serde(skip_serializing_if = "is_default")]
    pub site: Option<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub labels: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "is_default")]
    pub sites: BTreeMap<String, ScriptedSite>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub steps: Vec<AtLine<TestStep>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub tests: Vec<AtLine<TestScript>>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ScriptedSite {
    pub tier: String,
    #[serde(default, skip_serializing_if = "is_default")]
    pub labels: BTreeMap<String, String>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(remote = "Self", rename_all = "lowercase", deny_unknown_fields)]
pub enum TestStep {
    Send(SendStep),
    /// A duration with a unit.
    Wait(String),
    #[serde(deserialize_with = "accept_no_options")]
    End {},
    #[serde(deserialize_with = "accept_null")]
    Restart(RestartStep),
    Cut(String),
    Reconnect(String),
    /// A list of rows for each sink, and a number for each counter and for `tolerance`.
    Expect(Map<String, Value>),
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SendStep {
    pub table: String,
    #[serde(skip_serializing_if = "is_default")]
    pub site: Option<String>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub metadata: Map<String, Value>,
    #[serde(skip_serializing_if = "is_default")]
    pub rows: Option<Vec<Value>>,
    #[serde(skip_serializing_if = "is_default")]
    pub messages: Option<Vec<Value>>,
    #[serde(skip_serializing_if = "is_default")]
    pub file: Option<PathBuf>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct RestartStep {
    #[serde(skip_serializing_if = "is_default")]
    pub job: Option<PathBuf>,
    #[serde(skip_serializing_if = "is_default")]
    pub site: Option<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub parallelism: Option<u32>,
    #[serde(skip_serializing_if = "is_default")]
    pub allow_non_restored_state: bool,
    /// A part of the message with which the new revision must be refused.
    #[serde(skip_serializing_if = "is_default")]
    pub refused: Option<String>,
}

/// A value with its line in the test file, which is 0 if there is no file.
#[derive(Clone, Debug, Serialize)]
#[serde(transparent)]
pub struct AtLine<T> {
    #[serde(skip)]
    pub line: u64,
    pub value: T,
}

impl TestScript {
    /// Completes a test's settings with those of its file.
    pub(crate) fn inherit_settings(self, file: &TestScript) -> TestScript {
        let file = file.clone();
        let has_own_sites = self.site.is_some() || !self.sites.is_empty();

        TestScript {
            job: self.job.or(file.job),
            variables: file.variables.into_iter().chain(self.variables).collect(),
            parallelism: self.parallelism.or(file.parallelism),
            start: self.start.or(file.start),
            tolerance: self.tolerance.or(file.tolerance),
            ignore: [file.ignore, self.ignore].concat(),
            lookups: file.lookups.into_iter().chain(self.lookups).collect(),
            models: file.models.into_iter().chain(self.models).collect(),
            labels: file.labels.into_iter().chain(self.labels).collect(),
            site: if has_own_sites { self.site } else { file.site },
            sites: if has_own_sites { self.sites } else { file.sites },
            ..self
        }
    }
}

impl<T> From<T> for AtLine<T> {
    fn from(value: T) -> AtLine<T> {
        AtLine { line: 0, value }
    }
}

impl<'de, T: Deserialize<'de>> Deserialize<'de> for AtLine<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<AtLine<T>, D::Error> {
        let spanned = serde_saphyr::Spanned::<T>::deserialize(deserializer)?;
        Ok(AtLine { line: spanned.referenced.line(), value: spanned.value })
    }
}

impl Serialize for TestStep {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        TestStep::serialize(self, serializer)
    }
}

impl<'de> Deserialize<'de> for TestStep {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<TestStep, D::Error> {
        deserializer.deserialize_any(StepVisitor)
    }
}

/// Accepts `end` and `restart` without braces, and explains a step with a second key.
struct StepVisitor;

impl<'de> Visitor<'de> for StepVisitor {
    type Value = TestStep;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a step such as `wait: 5 s`")
    }

    fn visit_str<E: serde::de::Error>(self, word: &str) -> Result<TestStep, E> {
        match word {
            "end" => Ok(TestStep::End {}),
            "restart" => Ok(TestStep::Restart(RestartStep::default())),
            _ => Err(E::invalid_value(serde::de::Unexpected::Str(word), &self)),
        }
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<TestStep, A::Error> {
        let step = TestStep::deserialize(MapAccessDeserializer::new(&mut map))?;
        match map.next_key::<String>()? {
            None => Ok(step),
            Some(key) => Err(A::Error::custom(format!("a step has one key; indent `{key}`, or put `-` before it"))),
        }
    }
}

fn accept_null<'de, D: Deserializer<'de>, T: Default + Deserialize<'de>>(deserializer: D) -> Result<T, D::Error> {
    Option::deserialize(deserializer).map(Option::unwrap_or_default)
}

fn accept_no_options<'de, D: Deserializer<'de>>(deserializer: D) -> Result<(), D::Error> {
    let options: Value = accept_null(deserializer)?;
    if options.is_null() || options.as_object().is_some_and(Map::is_empty) {
        return Ok(());
    }
    Err(D::Error::custom("`end` ends all tables, and has no options; write `end: {}`"))
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
