//! METADATA columns: the properties of a Kafka record other than its value, one value per row.

use super::queue::{KafkaConsumerRecord, TimestampType};
use super::source_options::{METADATA, metadata_refused};
use crate::error::{Error, Result};
use crate::format::metadata::{DecoderColumn, map, number, text};
use arrow_array::ArrayRef;
use ef_proto::connector::kafka_source::ROW_KIND;
use ef_proto::schema::{Field, RowKind};

/// The property of a Kafka record that a METADATA column holds.
#[derive(Clone, Copy, Debug)]
enum Kind {
    Topic,
    Partition,
    Offset,
    Timestamp,
    TimestampType,
    Headers,
    LeaderEpoch,
    Key,
    Change,
}

/// Builds one METADATA column, such as the offset or the headers, from Kafka records.
pub struct KafkaMetadataColumn {
    kind: Kind,
    column: DecoderColumn,
}

impl KafkaMetadataColumn {
    pub fn new(key: &str, field: &Field) -> Result<KafkaMetadataColumn> {
        let kind = match key {
            "topic" => Kind::Topic,
            "partition" => Kind::Partition,
            "offset" => Kind::Offset,
            "timestamp" => Kind::Timestamp,
            "timestamp-type" => Kind::TimestampType,
            "headers" => Kind::Headers,
            "leader-epoch" => Kind::LeaderEpoch,
            "key" => Kind::Key,
            ROW_KIND => Kind::Change,
            _ => {
                let known = METADATA.join("', '");
                return Err(Error::invalid(format!("unknown metadata '{key}', a Kafka source has '{known}'")));
            }
        };

        if let Some(accepted) = metadata_refused(key, field) {
            return Err(Error::invalid(format!(
                "metadata '{key}' cannot be of type {} (column \"{}\"), accepted: {accepted}",
                field.ty, field.name
            )));
        }
        Ok(KafkaMetadataColumn { kind, column: DecoderColumn::new(field)? })
    }

    /// Adds the value of one row. Text that is not valid UTF-8 gets replacement characters.
    #[inline]
    pub fn push(&mut self, topic: &str, partition: i32, record: &KafkaConsumerRecord<'_>) {
        let column = &mut self.column;
        match self.kind {
            Kind::Topic => text(column, Some(topic.as_bytes())),
            Kind::Partition => number(column, Some(partition.into())),
            Kind::Offset => number(column, Some(record.offset())),
            Kind::LeaderEpoch => number(column, record.leader_epoch().map(i64::from)),
            Kind::Key => text(column, record.key()),
            Kind::Change => {
                let kind = if record.value().is_some() { RowKind::Insert } else { RowKind::Delete };
                number(column, Some(kind as i64));
            }
            Kind::Timestamp => match record.timestamp() {
                // As in Flink: -1 if the producer has set no time, or NULL if the column allows it.
                (_, TimestampType::None) if column.nullable => column.nulls(1),
                (ms, _) => number(column, Some(ms)),
            },
            Kind::TimestampType => {
                let name = match record.timestamp().1 {
                    TimestampType::None => "NoTimestampType",
                    TimestampType::Create => "CreateTime",
                    TimestampType::LogAppend => "LogAppendTime",
                };
                text(column, Some(name.as_bytes()));
            }
            Kind::Headers => headers(column, record),
        }
    }

    pub fn finish(&mut self) -> Result<ArrayRef> {
        self.column.finish()
    }
}

/// If several headers have the same name the last one wins, as in Flink.
fn headers(column: &mut DecoderColumn, record: &KafkaConsumerRecord<'_>) {
    let mut all: Vec<(Vec<u8>, Option<Vec<u8>>)> = Vec::new();
    record.headers(|name, value| {
        let value = value.map(<[u8]>::to_vec);
        match all.iter_mut().find(|(known, _)| known == name) {
            Some((_, known)) => *known = value,
            None => all.push((name.to_vec(), value)),
        }
    });
    map(column, all.iter().map(|(name, value)| (&name[..], value.as_deref())));
}
