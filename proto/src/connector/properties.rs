//! The properties of a stored connector that shape a plan: boundedness, column pruning and changelog support.

use super::{KafkaBoundedMode, MqttDedupKey, SinkChangelogMode, SinkConnector, SourceConnector};

impl SourceConnector {
    /// Whether unused columns may be pruned from the source. False only for a Kafka record key whose format reads
    /// columns by position.
    pub fn prunes_keys(&self) -> bool {
        match self {
            SourceConnector::Kafka(kafka) => kafka.key.as_ref().is_none_or(|key| key.is_by_name()),
            _ => true,
        }
    }

    /// Whether the source turns Kafka tombstones into deletions by this primary key. If not, it is also set to skip
    /// decoding their keys. `wanted` is true if a query reads deletions.
    pub fn deletes(&mut self, primary_key: &[usize], wanted: bool) -> bool {
        let SourceConnector::Kafka(kafka) = self else { return false };
        let deletes = wanted && kafka.deletes_by(primary_key);
        if !deletes {
            kafka.forget_deletes();
        }
        deletes
    }

    /// A physical column that the connector itself reads, even if no query does.
    pub fn own_column(&self) -> Option<&str> {
        match self {
            SourceConnector::Mqtt(mqtt) => match &mqtt.dedup.as_ref()?.key {
                MqttDedupKey::Column(name) => Some(name),
                MqttDedupKey::UserProperty(_) => None,
            },
            _ => None,
        }
    }

    /// Whether the source ends by itself.
    pub fn is_bounded(&self) -> bool {
        match self {
            SourceConnector::Filesystem(files) => files.monitor_interval_ms.is_none(),
            SourceConnector::Datagen(datagen) => datagen.number_of_rows.is_some(),
            SourceConnector::Nexmark(nexmark) => nexmark.events.is_some(),
            SourceConnector::Kafka(kafka) => kafka.bounded != KafkaBoundedMode::Unbounded,
            SourceConnector::Mqtt(_) | SourceConnector::Bridge(_) => false,
            SourceConnector::Described(source) => source.bounded,
        }
    }

    /// Keeps only the settings of the physical columns at the positions `keep`, in this order. Call it when the
    /// physical schema is pruned.
    pub fn prune(&mut self, keep: &[usize]) {
        match self {
            SourceConnector::Datagen(datagen) => {
                datagen.fields = keep.iter().map(|column| datagen.fields[*column].clone()).collect();
            }
            SourceConnector::Kafka(kafka) => kafka.prune(keep),
            SourceConnector::Filesystem(_)
            | SourceConnector::Nexmark(_)
            | SourceConnector::Mqtt(_)
            | SourceConnector::Bridge(_)
            | SourceConnector::Described(_) => {}
        }
    }
}

impl SinkConnector {
    pub const fn takes_changelog(&self) -> SinkChangelogMode {
        match self {
            // A file sink writes every change as it is: the format's parser has already rejected formats that cannot
            // represent updates.
            SinkConnector::Filesystem(_) => SinkChangelogMode::Raw,
            SinkConnector::Print { .. } | SinkConnector::Stdout | SinkConnector::Blackhole => SinkChangelogMode::Raw,
            SinkConnector::Kafka(kafka) if kafka.upsert => SinkChangelogMode::Upsert,
            SinkConnector::Kafka(_) | SinkConnector::Mqtt(_) => SinkChangelogMode::Raw,
            SinkConnector::Redis(redis) if redis.mode.upserts() => SinkChangelogMode::Upsert,
            SinkConnector::Redis(_) | SinkConnector::Http(_) | SinkConnector::Bridge(_) => SinkChangelogMode::Refused,
            SinkConnector::Described(sink) => sink.changelog,
        }
    }
}
