//! Why Kafka does not accept a single record, and how its row is reported as rejected.
//!
//! Only the broker knows whether a record fits into a topic, because the limit applies after compression. So most faults
//! are learned from delivery reports; the encoder finds the others before the record is sent.

use super::record::KafkaProducerRecord;
use crate::RejectedRows;
use crate::error::Result;
use rdkafka::error::RDKafkaErrorCode;

/// Maximum bytes of a record's key in the reason for its rejection.
const KEY_BYTES_MAX: usize = 100;

/// Why Kafka refuses a record, regardless of the records that are sent with it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecordFault {
    TooLargeForProducer,
    TooLargeForTopic,
    /// The broker's validation has failed.
    Invalid,
}

impl RecordFault {
    /// The fault of a record of `bytes` whose delivery has failed. `batch_bytes`: the producer's 'batch.size'. None: the
    /// record is not known to be the cause.
    pub fn of_delivery(code: RDKafkaErrorCode, bytes: usize, batch_bytes: usize) -> Option<RecordFault> {
        // Brokers refuse whole batches, and do not always name the record at fault. A record that reaches 'batch.size' is
        // alone in its batch.
        if bytes.max(1) < batch_bytes {
            return None;
        }
        match code {
            RDKafkaErrorCode::MessageSizeTooLarge => Some(RecordFault::TooLargeForTopic),
            RDKafkaErrorCode::InvalidRecord => Some(RecordFault::Invalid),
            _ => None,
        }
    }

    /// Reports the record's row as rejected. `place` names the table and the topic. Err: the row fails the job.
    pub fn reject(self, record: KafkaProducerRecord<'_>, place: &str, rejected: &RejectedRows) -> Result<()> {
        let bytes = record.bytes();
        let why = match self {
            RecordFault::TooLargeForProducer => {
                format!("'properties.max.request.size' does not allow a record of {bytes} bytes")
            }
            RecordFault::TooLargeForTopic => {
                format!("its 'max.message.bytes' does not allow a batch with a record of {bytes} bytes")
            }
            RecordFault::Invalid if record.key.is_none() => {
                "the broker refuses the record as invalid; it has no key, which a compacted topic requires".to_owned()
            }
            RecordFault::Invalid => "the broker refuses the record as invalid".to_owned(),
        };

        // The reason includes the key, because the value may lack its columns.
        let shown =
            |key: &[u8]| String::from_utf8_lossy(&key[..key.len().min(KEY_BYTES_MAX)]).replace(char::is_control, " ");
        let key = record.key.map(|key| format!(" (key {})", shown(key))).unwrap_or_default();
        rejected.reject(record.raw(), &format!("{place}: {why}{key}"))
    }
}

/// A copy of a record that the broker has refused.
#[derive(Debug)]
pub struct RefusedRecord {
    /// The number with which the record was sent.
    pub number: usize,
    pub fault: RecordFault,
    pub key: Option<Vec<u8>>,
    pub value: Option<Vec<u8>>,
}

impl RefusedRecord {
    /// Reports the record's row as rejected; see [`RecordFault::reject`].
    pub fn reject(&self, place: &str, rejected: &RejectedRows) -> Result<()> {
        let record = KafkaProducerRecord { key: self.key.as_deref(), value: self.value.as_deref() };
        self.fault.reject(record, place, rejected)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_record_that_is_alone_in_its_batch_is_at_fault() {
        use RDKafkaErrorCode as E;
        for (code, bytes, fault) in [
            (E::MessageSizeTooLarge, 1000, Some(RecordFault::TooLargeForTopic)),
            (E::MessageSizeTooLarge, 999, None),
            (E::InvalidRecord, 1000, Some(RecordFault::Invalid)),
            (E::InvalidRecord, 999, None),
            (E::InvalidDifferentRecord, 1000, None),
            (E::TopicAuthorizationFailed, 1000, None),
            (E::SaslAuthenticationFailed, 1000, None),
            (E::MessageTimedOut, 1000, None),
        ] {
            assert_eq!(RecordFault::of_delivery(code, bytes, 1000), fault, "{code:?}");
        }
        assert_eq!(RecordFault::of_delivery(E::InvalidRecord, 0, 1), Some(RecordFault::Invalid));
    }
}
