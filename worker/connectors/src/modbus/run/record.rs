//! The records in the ingest log of a Modbus source. They have addresses and raw values, so that a table with changed
//! columns can decode them. All numbers are big-endian.
//!
//! ```text
//! record   version u8 = 1, Unix ms of the next poll i64, number of ranges u16, ranges, readings until the end
//! range    function code u8, first address u16, number of addresses u16
//! reading  unit u8, Unix ms i64, one outcome per range
//! outcome  0 u8, then a u16 per address (0 or 1 for a bit) | 1 u8, then the exception code u8
//!          | 2 timeout | 3 unreachable | 4 invalid response | 5 offline
//! ```
//!
//! A record that follows a gap has version 2, and ends with the number of missed readings u64.

use crate::modbus::address::{AddressRange, RegisterKind};
use std::borrow::Cow;

const VERSION: u8 = 1;
const VERSION_AFTER_GAP: u8 = 2;
const NEXT_POLL_BYTES: std::ops::Range<usize> = 1..9;

/// Why a request has returned no values.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ReadFailure {
    Exception(u8),
    Timeout,
    Unreachable,
    InvalidResponse,
    /// The request was not sent, because the unit has not responded to earlier ones.
    Offline,
}

impl ReadFailure {
    /// The value of the METADATA column `status`.
    pub fn status(self) -> Cow<'static, str> {
        Cow::Borrowed(match self {
            Self::Exception(1) => "illegal-function",
            Self::Exception(2) => "illegal-address",
            Self::Exception(3) => "illegal-value",
            Self::Exception(4) => "device-failure",
            Self::Exception(6) => "busy",
            Self::Exception(10) => "gateway-unavailable",
            Self::Exception(11) => "gateway-timeout",
            Self::Exception(code) => return format!("exception-{code}").into(),
            Self::Timeout => "timeout",
            Self::Unreachable => "unreachable",
            Self::InvalidResponse => "invalid-response",
            Self::Offline => "offline",
        })
    }

    /// Whether the endpoint was reached, but the unit is silent.
    pub fn is_silent_unit(self) -> bool {
        matches!(self, Self::Timeout | Self::Offline | Self::Exception(10 | 11))
    }
}

/// A record that is being written.
pub struct EncodedRecord {
    pub bytes: Vec<u8>,
    pub readings: u64,
    /// The readings that were missed since the previous record.
    pub missed: u64,
    /// Whether any unit has responded to the poll. None unless this is the poll's last part.
    pub has_response: Option<bool>,
}

impl EncodedRecord {
    pub fn new(next_poll_ms: i64, ranges: &[AddressRange]) -> EncodedRecord {
        let mut bytes = vec![VERSION];
        bytes.extend(next_poll_ms.to_be_bytes());
        bytes.extend((ranges.len() as u16).to_be_bytes());
        for range in ranges {
            bytes.push(range.kind as u8);
            bytes.extend(range.start.to_be_bytes());
            bytes.extend(range.count.to_be_bytes());
        }
        EncodedRecord { bytes, readings: 0, missed: 0, has_response: None }
    }

    pub fn set_next_poll(&mut self, next_poll_ms: i64) {
        self.bytes[NEXT_POLL_BYTES].copy_from_slice(&next_poll_ms.to_be_bytes());
    }

    /// The bytes for the log.
    pub fn seal(&self) -> Cow<'_, [u8]> {
        if self.missed == 0 {
            return Cow::Borrowed(&self.bytes);
        }
        [&[VERSION_AFTER_GAP][..], &self.bytes[1..], &self.missed.to_be_bytes()[..]].concat().into()
    }

    pub fn push_reading(&mut self, unit: u8, time_ms: i64, outcomes: &[Result<Vec<u16>, ReadFailure>]) {
        self.readings += 1;
        self.bytes.push(unit);
        self.bytes.extend(time_ms.to_be_bytes());

        for outcome in outcomes {
            match outcome {
                Ok(values) => {
                    self.bytes.push(0);
                    self.bytes.extend(values.iter().flat_map(|value| value.to_be_bytes()));
                }
                Err(ReadFailure::Exception(code)) => self.bytes.extend([1, *code]),
                Err(ReadFailure::Timeout) => self.bytes.push(2),
                Err(ReadFailure::Unreachable) => self.bytes.push(3),
                Err(ReadFailure::InvalidResponse) => self.bytes.push(4),
                Err(ReadFailure::Offline) => self.bytes.push(5),
            }
        }
    }
}

/// A poll, or a part of one, as it is read from the log.
#[derive(Debug, PartialEq, Eq)]
pub struct PollRecord<'a> {
    pub next_poll_ms: i64,
    pub missed: u64,
    pub ranges: Vec<AddressRange>,
    pub readings: Vec<UnitReading<'a>>,
}

/// The result of polling one unit once.
#[derive(Debug, PartialEq, Eq)]
pub struct UnitReading<'a> {
    pub unit: u8,
    pub time_ms: i64,
    /// For each range of the record, two bytes per address.
    pub outcomes: Vec<Result<&'a [u8], ReadFailure>>,
}

impl PollRecord<'_> {
    /// None: the record is damaged, or has another version.
    pub fn parse(bytes: &[u8]) -> Option<PollRecord<'_>> {
        let (mut rest, missed) = match bytes.split_first()? {
            (&VERSION, rest) => (rest, 0),
            (&VERSION_AFTER_GAP, rest) => {
                let (rest, missed) = rest.split_last_chunk::<8>()?;
                (rest, u64::from_be_bytes(*missed))
            }
            _ => return None,
        };

        let next_poll_ms = i64::from_be_bytes(take_bytes(&mut rest)?);
        let range_count = u16::from_be_bytes(take_bytes(&mut rest)?);
        let ranges: Vec<AddressRange> = (0..range_count).map(|_| take_range(&mut rest)).collect::<Option<_>>()?;

        let mut readings = Vec::new();
        while let Some([unit]) = take_bytes::<1>(&mut rest) {
            let time_ms = i64::from_be_bytes(take_bytes(&mut rest)?);
            let outcomes = ranges.iter().map(|range| take_outcome(&mut rest, range.count)).collect::<Option<_>>()?;
            readings.push(UnitReading { unit, time_ms, outcomes });
        }
        Some(PollRecord { next_poll_ms, missed, ranges, readings })
    }
}

fn take_bytes<const COUNT: usize>(rest: &mut &[u8]) -> Option<[u8; COUNT]> {
    rest.split_off(..COUNT)?.try_into().ok()
}

fn take_range(rest: &mut &[u8]) -> Option<AddressRange> {
    let [function] = take_bytes::<1>(rest)?;
    Some(AddressRange {
        kind: RegisterKind::ALL.into_iter().find(|kind| *kind as u8 == function)?,
        start: u16::from_be_bytes(take_bytes(rest)?),
        count: u16::from_be_bytes(take_bytes(rest)?),
    })
}

fn take_outcome<'a>(rest: &mut &'a [u8], addresses: u16) -> Option<Result<&'a [u8], ReadFailure>> {
    Some(match take_bytes::<1>(rest)? {
        [0] => Ok(rest.split_off(..2 * usize::from(addresses))?),
        [1] => Err(ReadFailure::Exception(u8::from_be_bytes(take_bytes(rest)?))),
        [2] => Err(ReadFailure::Timeout),
        [3] => Err(ReadFailure::Unreachable),
        [4] => Err(ReadFailure::InvalidResponse),
        [5] => Err(ReadFailure::Offline),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::ReadFailure::{Exception, InvalidResponse, Offline, Timeout, Unreachable};
    use super::*;

    const VERSION_1: &[u8] = b"\x01\0\0\0\0\0\0\x03\xe8\0\x03\
        \x01\0\x07\0\x01\x03\x0b\xf3\0\x02\x04\0\0\0\x01\
        \x09\0\0\0\0\0\0\0\x05\x01\x02\0\x12\x34\xab\xcd\x02\
        \x0a\0\0\0\0\0\0\0\x06\x03\x04\x05";

    #[test]
    fn version_1_keeps_its_bytes() {
        let ranges = vec![
            AddressRange { kind: RegisterKind::Coil, start: 7, count: 1 },
            AddressRange { kind: RegisterKind::Holding, start: 3059, count: 2 },
            AddressRange { kind: RegisterKind::Input, start: 0, count: 1 },
        ];
        let mut record = EncodedRecord::new(0, &ranges);
        record.push_reading(9, 5, &[Err(Exception(2)), Ok(vec![0x1234, 0xabcd]), Err(Timeout)]);
        record.push_reading(10, 6, &[Err(Unreachable), Err(InvalidResponse), Err(Offline)]);
        record.set_next_poll(1_000);
        assert_eq!(&*record.seal(), VERSION_1);

        let values: &[u8] = b"\x12\x34\xab\xcd";
        let readings = vec![
            UnitReading { unit: 9, time_ms: 5, outcomes: vec![Err(Exception(2)), Ok(values), Err(Timeout)] },
            UnitReading { unit: 10, time_ms: 6, outcomes: vec![Err(Unreachable), Err(InvalidResponse), Err(Offline)] },
        ];
        let expected = PollRecord { next_poll_ms: 1_000, missed: 0, ranges, readings };
        assert_eq!(PollRecord::parse(VERSION_1).as_ref(), Some(&expected));

        record.missed = 258;
        let after_gap = record.seal();
        assert!(after_gap.starts_with(b"\x02") && after_gap.ends_with(b"\0\0\0\0\0\0\x01\x02"));
        assert_eq!(PollRecord::parse(&after_gap), Some(PollRecord { missed: 258, ..expected }));
    }

    #[test]
    fn truncated_or_newer_record_is_refused() {
        assert_eq!(PollRecord::parse(&VERSION_1[..VERSION_1.len() - 1]), None);

        let mut newer = VERSION_1.to_vec();
        newer[0] = VERSION_AFTER_GAP + 1;
        assert_eq!(PollRecord::parse(&newer), None);
    }
}
