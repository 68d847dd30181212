//! The checkpointed rows that Kafka has refused, which the transactions of one transactional id leave out. No I/O.
//!
//! Such a row is rejected after its checkpoint, so it reaches the error table only with the next one. A job that
//! crashes in between finds the commit marker beyond the row, and does not send the row again. Therefore the marker also
//! lists the rows that were left out, newest first, and the restored job reports those that are in its checkpoint again.
//! Kafka limits the metadata of an offset, so a long list continues in further pages, which repeat the marker.
//!
//! The list is `;rejected=` and entries `<letter><epoch>:<byte>`, separated by commas. It may end with the marker's
//! stamp, as `i0:<stamp>`. No row has epoch 0, so a release without stamps skips that entry and can still use the marker.

use super::mark::{CommitMarker, CommitPosition};
use super::record_fault::RecordFault;
use std::collections::BTreeMap;

/// In the commit marker's metadata, this separates the commit position from the list of omitted rows.
const LIST: &str = ";rejected=";

/// Maximum length of a page of the list. By default, brokers accept 4096 bytes of metadata ('offset.metadata.max.bytes').
const LIST_BYTES_MAX: usize = 3800;

/// Maximum length of an entry: a letter, two numbers of 20 digits, and two separators.
const ENTRY_BYTES_MAX: usize = 43;

const STAMP_EPOCH: u64 = 0;

/// The letter that stands for each fault in the list.
const LETTERS: [(char, RecordFault); 3] =
    [('p', RecordFault::TooLargeForProducer), ('t', RecordFault::TooLargeForTopic), ('i', RecordFault::Invalid)];

/// Where a record begins in the buffered rows of a transactional id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RecordPosition {
    pub epoch: u64,
    pub byte: u64,
}

impl RecordPosition {
    pub fn is_before(self, position: CommitPosition) -> bool {
        self.byte < position.end_in(self.epoch)
    }
}

/// The rows that were reported as rejected, and are not sent again.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct OmittedRows(BTreeMap<RecordPosition, RecordFault>);

impl OmittedRows {
    pub fn insert(&mut self, row: RecordPosition, fault: RecordFault) {
        self.0.insert(row, fault);
    }

    pub fn fault(&self, row: RecordPosition) -> Option<RecordFault> {
        self.0.get(&row).copied()
    }

    pub fn has_epoch(&self, epoch: u64) -> bool {
        self.0.keys().any(|row| row.epoch == epoch)
    }

    /// Whether this page of a marker's list is full, so that the next one may have rows of `first_epoch` or later.
    pub fn may_continue(&self, first_epoch: u64) -> bool {
        let bytes: usize = self.entries(CommitPosition::whole(u64::MAX)).map(|entry| entry.len() + 1).sum();
        bytes + ENTRY_BYTES_MAX > LIST_BYTES_MAX
            && self.0.keys().next().is_some_and(|oldest| oldest.epoch >= first_epoch)
    }

    pub fn extend(&mut self, page: OmittedRows) {
        self.0.extend(page.0);
    }

    /// The entries of the list for a marker at `upto`, newest first.
    fn entries(&self, upto: CommitPosition) -> impl Iterator<Item = String> {
        let entry = |(row, fault): (&RecordPosition, &RecordFault)| {
            let (letter, _) = LETTERS.iter().find(|(_, of)| of == fault).expect("each fault has a letter");
            format!("{letter}{}:{}", row.epoch, row.byte)
        };
        self.0.iter().rev().filter(move |(row, _)| row.is_before(upto)).map(entry)
    }

    /// Splits a commit marker's metadata into the part for its position and the omitted rows. None: the list is malformed.
    pub fn read(metadata: &str) -> Option<(&str, OmittedRows)> {
        let Some((position, list)) = metadata.split_once(LIST) else { return Some((metadata, OmittedRows::default())) };
        let row = |entry: &str| {
            let (rest, fault) =
                LETTERS.iter().find_map(|(letter, fault)| Some((entry.strip_prefix(*letter)?, *fault)))?;
            let (epoch, byte) = rest.split_once(':')?;
            Some((RecordPosition { epoch: epoch.parse().ok()?, byte: byte.parse().ok()? }, fault))
        };
        Some((position, OmittedRows(list.split(',').map(row).collect::<Option<_>>()?)))
    }

    /// Forgets the rows of earlier epochs, which no restored job will have.
    pub fn forget_before(&mut self, epoch: u64) {
        self.0.retain(|row, _| row.epoch >= epoch);
    }
}

/// The offset that Kafka stores for a marker, and the metadata of each page. There is at least one.
pub fn format_marker(marker: CommitMarker, omitted: &OmittedRows) -> (i64, Vec<String>) {
    let (offset, position) = marker.position.to_offset();
    let mut entries = omitted.entries(marker.position).peekable();
    let mut pages = Vec::new();

    while pages.is_empty() || entries.peek().is_some() {
        let mut page = Vec::new();
        let mut bytes = 0;
        while let Some(entry) = entries.next_if(|entry| bytes + entry.len() < LIST_BYTES_MAX) {
            bytes += entry.len() + 1;
            page.push(entry);
        }

        page.extend(marker.stamp.map(|stamp| format!("i{STAMP_EPOCH}:{stamp}")));
        pages.push(if page.is_empty() { position.clone() } else { format!("{position}{LIST}{}", page.join(",")) });
    }
    (offset, pages)
}

/// None: the metadata was written by a newer build.
pub fn parse_marker(offset: i64, metadata: &str) -> Option<(CommitMarker, OmittedRows)> {
    let (position, mut listed) = OmittedRows::read(metadata)?;
    let position = CommitPosition::from_offset(offset, position)?;

    let stamp_entry = listed.0.first_entry().filter(|entry| entry.key().epoch == STAMP_EPOCH);
    let stamp = stamp_entry.map(|entry| entry.remove_entry().0.byte);
    Some((CommitMarker { position, stamp }, listed))
}

#[cfg(test)]
mod tests {
    use super::super::mark::EpochPart;
    use super::*;

    #[test]
    fn marker_lists_the_omitted_rows_before_its_position() {
        let mut omitted = OmittedRows::default();
        omitted.insert(RecordPosition { epoch: 6, byte: 900 }, RecordFault::Invalid);
        omitted.insert(RecordPosition { epoch: 7, byte: 0 }, RecordFault::TooLargeForProducer);
        omitted.insert(RecordPosition { epoch: 7, byte: 50 }, RecordFault::TooLargeForTopic);
        let metadata = |position| format_marker(CommitMarker { position, stamp: None }, &omitted).1.concat();
        assert_eq!(metadata(CommitPosition::whole(5)), "");
        let part = metadata(CommitPosition { epoch: 7, part: EpochPart::Bytes(50) });
        assert_eq!(part, "next-epoch-bytes=50;rejected=p7:0,i6:900");
        assert_eq!(OmittedRows::read(&part).map(|(position, _)| position), Some("next-epoch-bytes=50"));
        let whole = metadata(CommitPosition::whole(7));
        assert_eq!(OmittedRows::read(&whole), Some(("", omitted)));
        assert_eq!(OmittedRows::read("next-epoch-bytes=9"), Some(("next-epoch-bytes=9", OmittedRows::default())));
        for malformed in [";rejected=", ";rejected=x7:0", ";rejected=t7", ";rejected=t7:0,"] {
            assert_eq!(OmittedRows::read(malformed), None, "{malformed}");
        }
    }

    #[test]
    fn stamp_reads_back_with_and_without_omitted_rows() {
        let marker = CommitMarker { position: CommitPosition::whole(7), stamp: Some(42) };
        let mut omitted = OmittedRows::default();
        omitted.insert(RecordPosition { epoch: 6, byte: 900 }, RecordFault::Invalid);

        for (omitted, metadata) in [(OmittedRows::default(), ";rejected=i0:42"), (omitted, ";rejected=i6:900,i0:42")] {
            assert_eq!(format_marker(marker, &omitted), (7, vec![metadata.to_owned()]));
            assert_eq!(parse_marker(7, metadata), Some((marker, omitted)));
        }
    }

    #[test]
    fn long_list_continues_in_pages_until_the_restored_epochs_are_covered() {
        let marker = CommitMarker { position: CommitPosition::whole(7), stamp: Some(42) };
        for (rows, first_epoch, expected) in [(2000, 7, 2000), (2000, 8, 475), (100, 7, 100), (0, 7, 0)] {
            let mut omitted = OmittedRows::default();
            (0..rows).for_each(|byte| omitted.insert(RecordPosition { epoch: 7, byte }, RecordFault::Invalid));

            let (offset, pages) = format_marker(marker, &omitted);
            let mut listed = OmittedRows::default();
            for metadata in pages {
                let (found, page) = parse_marker(offset, &metadata).expect("it reads back");
                assert!(found == marker && metadata.len() < 4096, "{metadata}");

                let may_continue = page.may_continue(first_epoch);
                listed.extend(page);
                if !may_continue {
                    break;
                }
            }
            assert_eq!(listed.0.len(), expected, "{rows} rows from epoch {first_epoch}");
        }
    }

    #[test]
    fn only_rows_of_earlier_epochs_are_forgotten() {
        let mut omitted = OmittedRows::default();
        [7, 8].into_iter().for_each(|epoch| omitted.insert(RecordPosition { epoch, byte: 0 }, RecordFault::Invalid));
        omitted.forget_before(8);
        assert_eq!([7, 8].map(|epoch| omitted.has_epoch(epoch)), [false, true]);
    }
}
