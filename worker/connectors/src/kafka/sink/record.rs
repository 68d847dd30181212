//! The encoding of a Kafka record while it is buffered for a later transaction: `flags, [key length, key], [value
//! length, value]`.

use crate::error::{Error, Result};
use bytes::Buf;

const HAS_KEY: u8 = 1;
const HAS_VALUE: u8 = 2;

/// The key and value of a record to be written to Kafka. Without a value it is a tombstone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KafkaProducerRecord<'a> {
    pub key: Option<&'a [u8]>,
    pub value: Option<&'a [u8]>,
}

impl KafkaProducerRecord<'_> {
    /// Bytes of key and value.
    pub fn bytes(&self) -> usize {
        self.key.map_or(0, <[u8]>::len) + self.value.map_or(0, <[u8]>::len)
    }

    /// The record as the error table shows it: its value, or the key of a tombstone.
    pub fn raw(&self) -> &[u8] {
        self.value.or(self.key).unwrap_or_default()
    }

    /// Bytes that `write` appends.
    pub fn encoded_bytes(&self) -> usize {
        let part = |bytes: Option<&[u8]>| bytes.map_or(0, |bytes| size_of::<u32>() + bytes.len());
        1 + part(self.key) + part(self.value)
    }

    pub fn write(&self, out: &mut Vec<u8>) {
        let flag = |is: bool, flag: u8| if is { flag } else { 0 };
        out.push(flag(self.key.is_some(), HAS_KEY) | flag(self.value.is_some(), HAS_VALUE));
        for bytes in [self.key, self.value].into_iter().flatten() {
            // The length fits: records of 4 GiB are rejected earlier.
            out.extend_from_slice(&(bytes.len() as u32).to_le_bytes());
            out.extend_from_slice(bytes);
        }
    }

    /// The record at the beginning of `bytes`, and its encoded length. None: it is incomplete.
    pub fn read(bytes: &[u8]) -> Option<(KafkaProducerRecord<'_>, usize)> {
        let mut rest = bytes;
        let flags = rest.try_get_u8().ok()?;
        let mut part = |flag: u8| -> Option<Option<&[u8]>> {
            if flags & flag == 0 {
                return Some(None);
            }
            let length = rest.try_get_u32_le().ok()? as usize;
            rest.split_off(..length).map(Some)
        };
        let key = part(HAS_KEY)?;
        let value = part(HAS_VALUE)?;
        Some((KafkaProducerRecord { key, value }, bytes.len() - rest.len()))
    }

    /// Calls `f` with each complete record of `bytes`, up to the one that reaches `enough` bytes. Returns the bytes of
    /// these records.
    pub fn each(bytes: &[u8], enough: u64, mut f: impl FnMut(KafkaProducerRecord<'_>) -> Result<()>) -> Result<usize> {
        let mut taken = 0;
        while (taken as u64) < enough
            && let Some((record, length)) = KafkaProducerRecord::read(&bytes[taken..])
        {
            f(record)?;
            taken += length;
        }
        Ok(taken)
    }
}

pub fn torn() -> Error {
    Error::corrupt("the buffered data of a Kafka sink ends within a record")
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn records_read_back_and_torn_ones_are_noticed(
            records in prop::collection::vec((any::<Option<Vec<u8>>>(), any::<Option<Vec<u8>>>()), 1..9)
        ) {
            let records: Vec<KafkaProducerRecord> = records
                .iter()
                .map(|(key, value)| KafkaProducerRecord { key: key.as_deref(), value: value.as_deref() })
                .collect();
            let mut bytes = Vec::new();
            records.iter().for_each(|record| record.write(&mut bytes));
            prop_assert_eq!(records.iter().map(KafkaProducerRecord::encoded_bytes).sum::<usize>(), bytes.len());
            let mut at = 0;
            let mut each = |bytes: &[u8], enough| {
                let taken = KafkaProducerRecord::each(bytes, enough, |record| {
                    assert_eq!(record, records[at]);
                    at += 1;
                    Ok(())
                });
                taken.expect("nothing fails")
            };
            // Reading half of the bytes includes the record that crosses the middle.
            let half = each(&bytes, bytes.len() as u64 / 2);
            prop_assert!(half >= bytes.len() / 2);
            prop_assert_eq!(half + each(&bytes[half..], u64::MAX), bytes.len());
            prop_assert_eq!(at, records.len());
            // A record without key and value is one byte, so its loss is not detected here; the stored row count detects it.
            if records.last().is_some_and(|last| last.key.or(last.value).is_some()) {
                let taken = KafkaProducerRecord::each(&bytes[..bytes.len() - 1], u64::MAX, |_| Ok(())).expect("nothing fails");
                prop_assert!(taken < bytes.len() - 1);
            }
        }
    }
}
