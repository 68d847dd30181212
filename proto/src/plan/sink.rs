//! The sink operator and its delivery guarantee.

use super::explain::{column_names, field_names};
use super::validate::column;
use super::*;
use crate::connector::{DeliveryGuarantee, SinkConnector, SinkGuarantee, TableFormat};

/// The sink operator of a plan, which writes rows to a table through a connector.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Sink {
    pub table: String,
    pub connector: SinkConnector,
    /// The format of the written rows. `None` for print, stdout and blackhole.
    pub format: Option<TableFormat>,
    /// The input is a changelog, with the row kind in the column `_op`.
    pub changelog: bool,
    /// The columns of the PRIMARY KEY, for a sink that upserts by it; else empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub keys: Vec<usize>,
}

impl DescribeOperator for Sink {
    fn facts(&self) -> OperatorProperties {
        // An upsert sink needs its input partitioned by key, but does not declare that as a requirement: the input may
        // already be partitioned that way, and the planner adds an exchange if not.
        OperatorProperties::new(vec![InputRequirement::any(self.changelog)])
    }

    fn output(&self, inputs: &[Schema]) -> Result<Vec<OutputColumn>, String> {
        self.keys.iter().try_for_each(|key| column(&inputs[0], *key, "key").map(drop))?;
        Ok(OutputColumn::passed(0, &inputs[0], inputs[0].len()).collect())
    }

    fn identity(&self) -> String {
        format!("sink {}", self.table)
    }

    fn label(&self, _: &Schema) -> String {
        format!("Sink({})", self.table)
    }

    fn text(&self, inputs: &[Schema], output: &Schema, given: Option<String>) -> String {
        let connector = match &self.connector {
            SinkConnector::Filesystem(files) => format!("filesystem '{}'", files.path),
            SinkConnector::Print { .. } => "print".into(),
            SinkConnector::Stdout => "stdout".into(),
            SinkConnector::Blackhole => "blackhole".into(),
            SinkConnector::Kafka(kafka) => {
                format!("{} '{}'", if kafka.upsert { "upsert-kafka" } else { "kafka" }, kafka.topic)
            }
            SinkConnector::Redis(redis) => format!("redis {} '{}'", redis.mode.name(), redis.server.describe()),
            SinkConnector::Http(http) => format!("http {} '{}'", http.method.name(), http.url),
            SinkConnector::Mqtt(mqtt) => format!("mqtt '{}'", mqtt.topic),
            SinkConnector::Described(sink) => sink.connector.text.clone(),
            SinkConnector::Bridge(bridge) if bridge.address.is_empty() => format!("bridge '{}'", bridge.stream),
            SinkConnector::Bridge(bridge) => {
                format!("bridge '{}' of '{}' to {}", bridge.stream, bridge.site, bridge.address)
            }
        };

        // A sink that the planner inserted to send rows to the parent site has no table, so show its input's column names.
        let is_between = matches!(&self.connector, SinkConnector::Bridge(bridge) if bridge.address.is_empty());
        let schema = if is_between { &inputs[0] } else { output };
        let connector = given.unwrap_or(connector);
        let format = self.format.as_ref().map(|format| format!(", {}", format.name())).unwrap_or_default();
        let columns = field_names(schema);
        let guarantee = self.connector.guarantee().name();
        let keys =
            if self.keys.is_empty() { String::new() } else { format!(", key=[{}]", column_names(schema, &self.keys)) };
        format!("Sink({}, {connector}{format}, columns=[{columns}]{keys}, {guarantee})", self.table)
    }
}

impl SinkConnector {
    pub fn guarantee(&self) -> SinkGuarantee {
        match self {
            SinkConnector::Filesystem(_) | SinkConnector::Bridge(_) => SinkGuarantee::ExactlyOnce,
            SinkConnector::Kafka(kafka) => match kafka.guarantee {
                DeliveryGuarantee::ExactlyOnce => SinkGuarantee::ExactlyOnce,
                DeliveryGuarantee::AtLeastOnce => SinkGuarantee::AtLeastOnce,
                DeliveryGuarantee::None => SinkGuarantee::None,
            },
            SinkConnector::Print { .. } | SinkConnector::Stdout | SinkConnector::Blackhole => {
                SinkGuarantee::AtLeastOnce
            }
            SinkConnector::Redis(redis) if redis.exactly_once => SinkGuarantee::ExactlyOnce,
            SinkConnector::Redis(redis) if redis.mode.upserts() => SinkGuarantee::Idempotent,
            SinkConnector::Redis(_) | SinkConnector::Http(_) => SinkGuarantee::AtLeastOnce,
            SinkConnector::Mqtt(mqtt) if mqtt.qos == 0 => SinkGuarantee::None,
            SinkConnector::Mqtt(_) => SinkGuarantee::AtLeastOnce,
            SinkConnector::Described(sink) => sink.guarantee,
        }
    }
}
