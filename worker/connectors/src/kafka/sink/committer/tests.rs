//! Tests which commit markers a restarted sink takes as its own.

use super::super::blob::SegmentState;
use super::super::budget::TransactionBudget;
use super::super::mark::EpochPart;
use super::super::record::KafkaProducerRecord;
use super::super::refusal::BATCH_BYTES;
use super::super::spool::{KafkaSpool, SpooledBytes};
use super::*;
use ef_proto::connector::MarkerLostPolicy;

const BACKUP_EPOCH: u64 = 5;
const NEXT_EPOCH: u64 = 6;
const POSITIONS: [CommitPosition; 2] =
    [CommitPosition::whole(NEXT_EPOCH), CommitPosition { epoch: NEXT_EPOCH, part: EpochPart::Bytes(1) }];

fn restore_slot(epoch: u64, allows_rewind: bool) -> OwnedSlot {
    let rules = TransactionSlot::new(None, MarkerLostPolicy::Fail, TransactionBudget::new(300_000), Default::default());
    OwnedSlot {
        id: "slot".into(),
        subtask: 0,
        job: "job".into(),
        topic: "topic".into(),
        inherited: false,
        rules: rules.restored_from(epoch, Some(BACKUP_EPOCH)).allow_rewind(allows_rewind),
        segments: VecDeque::new(),
        tolerance: RejectionRetryState::new(BATCH_BYTES),
        forks: Vec::new(),
    }
}

fn checkpoint_row(mut slot: OwnedSlot) -> SegmentState {
    let mut spool = KafkaSpool::new(Default::default(), SpooledBytes::default());
    spool.append(KafkaProducerRecord { key: None, value: Some(b"row") }).expect("in memory");
    slot.stamp_and_add(spool.seal(NEXT_EPOCH, true).expect("in memory").expect("a row"));
    slot.segments[0].state("")
}

/// Starts from the backup, takes a checkpoint before Kafka responds, and starts again from that checkpoint.
fn start_twice(allows_rewind: bool) -> OwnedSlot {
    let state = checkpoint_row(restore_slot(BACKUP_EPOCH, false));

    let mut slot = restore_slot(NEXT_EPOCH, allows_rewind);
    slot.add(SpoolSegment::restore(state, None, Default::default(), SpooledBytes::default()).expect("inline rows"));
    slot
}

fn read_marker(slot: &mut OwnedSlot, marker: Event) -> SlotOutcome {
    slot.rules.step(Action::Fence, Event::Fenced, 0);
    slot.rules.step(Action::ReadMarker, marker, 0)
}

#[test]
fn second_start_from_a_backup_drops_no_rows_for_the_marker_of_a_lost_run() {
    let lost_stamp = checkpoint_row(restore_slot(BACKUP_EPOCH, false)).stamp.expect("a stamp");

    for found in POSITIONS {
        for marker in [Event::Marker(Some(found)), Event::StampedMarker(found, lost_stamp)] {
            let outcome = read_marker(&mut start_twice(false), marker);
            assert_eq!(outcome, SlotOutcome::Rewound { restored: BACKUP_EPOCH, found });

            let mut slot = start_twice(true);
            read_marker(&mut slot, marker);
            let upto = CommitPosition::whole(NEXT_EPOCH);
            assert_eq!(slot.rules.next(NEXT_EPOCH, 0), Some(Action::Commit { skip: 0, upto }));
        }
    }
}

#[test]
fn rows_that_the_first_start_has_committed_are_not_sent_again() {
    for found in POSITIONS {
        for allows_rewind in [false, true] {
            let mut slot = start_twice(allows_rewind);
            let stamp = slot.segments[0].stamp.expect("a stamp");

            assert_eq!(read_marker(&mut slot, Event::StampedMarker(found, stamp)), SlotOutcome::Stored(found));
        }
    }
}

#[test]
fn rows_get_no_stamp_once_the_marker_is_checked() {
    let mut slot = restore_slot(BACKUP_EPOCH, false);
    read_marker(&mut slot, Event::Marker(None));

    assert_eq!(checkpoint_row(slot).stamp, None);
}
