//! Simulates sink instances (owners) of one transactional id that crash, hang and return, against a model of Kafka's
//! transactions in which responses
//! get lost and requests arrive late. Every row must be in the log once, in order, and each planted bug must be caught.

use super::*;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

/// A model of Kafka's state for one transactional id.
#[derive(Default)]
struct Kafka {
    /// Rows that readers with read_committed see.
    log: Vec<u64>,
    /// The commit marker: an offset and its metadata.
    marker: Option<(i64, String)>,
    /// The producer epoch. It grows with every initialisation; requests of older producers are rejected.
    producer: u64,
    open: Option<Open>,
    /// Commit requests still in flight, by producer. Each ends whichever transaction is open when it arrives.
    late: Vec<u64>,
}

#[derive(Default)]
struct Open {
    rows: Vec<u64>,
    marker: Option<(i64, String)>,
}

impl Kafka {
    fn fence(&mut self) -> u64 {
        self.open = None;
        self.producer += 1;
        self.producer
    }

    fn end(&mut self, by: u64) {
        if by != self.producer {
            return;
        }
        if let Some(open) = self.open.take() {
            self.log.extend(open.rows);
            self.marker = open.marker.or(self.marker.take());
        }
    }
}

/// The size of a simulated row, in bytes.
fn bytes(row: u64) -> u64 {
    1 + row % 3
}

/// The checkpointed state from which a new sink instance starts.
#[derive(Clone, Default)]
struct Checkpoint {
    epoch: u64,
    committed: Option<(u64, Option<u64>)>,
    segments: Vec<(u64, Vec<u64>)>,
    unchecked: Option<u64>,
    /// The next row of the source.
    next_row: u64,
}

/// Planted bugs of the simulated sink instances.
#[derive(Clone, Copy, Debug, Default)]
struct Faults {
    bugs: Bugs,
    /// Planted bug: the recorded progress within a partly written epoch is ignored.
    forgets_parts: bool,
    /// Planted bug: a producer is reused after a successful transaction, even if a duplicate commit request is still in flight.
    trusts_success: bool,
}

struct Owner {
    slot: TransactionSlot,
    segments: Vec<(u64, Vec<u64>)>,
    next_row: u64,
    unsealed: Vec<u64>,
    permitted: u64,
    producer: u64,
    faults: Faults,
}

impl Owner {
    fn new(from: &Checkpoint, budget: TransactionBudget, faults: Faults) -> Owner {
        let unchecked = Some(from.unchecked.unwrap_or(from.epoch));
        let committed = from.committed.map(|(whole, next_bytes)| CommitPosition::from_stored(whole, next_bytes));
        let slot = TransactionSlot::new(committed, MarkerLostPolicy::Fail, budget, faults.bugs);
        let mut slot = slot.restored_from(from.epoch, unchecked);
        from.segments.iter().for_each(|(epoch, rows)| slot.add(*epoch, rows.iter().copied().map(bytes).sum()));
        Owner {
            slot,
            segments: from.segments.clone(),
            next_row: from.next_row,
            unsealed: Vec::new(),
            permitted: from.epoch,
            producer: 0,
            faults,
        }
    }

    fn checkpoint(&mut self, epoch: u64) -> Checkpoint {
        if !self.unsealed.is_empty() {
            self.slot.add(epoch, self.unsealed.iter().copied().map(bytes).sum());
            self.segments.push((epoch, std::mem::take(&mut self.unsealed)));
        }
        Checkpoint {
            epoch,
            committed: self.slot.committed().map(CommitPosition::stored),
            segments: self.segments.clone(),
            unchecked: self.slot.unchecked(),
            next_row: self.next_row,
        }
    }

    /// The rows of a transaction, and the commit position after the last row.
    fn rows(&self, skip: u64, upto: CommitPosition) -> (Vec<u64>, CommitPosition) {
        let (mut rows, mut reached) = (Vec::new(), upto);
        for (at, (epoch, of)) in self.segments.iter().filter(|(epoch, _)| *epoch <= upto.epoch).enumerate() {
            let (from, end) = (if at == 0 { skip } else { 0 }, upto.end_in(*epoch));
            let mut position = 0;
            let taken = of.iter().take_while(|row| {
                let is_before = position < end;
                position += if is_before { bytes(**row) } else { 0 };
                is_before
            });
            let taken: Vec<u64> = taken.copied().collect();
            let whole = taken.len() == of.len();
            reached = if whole {
                CommitPosition::whole(*epoch)
            } else {
                CommitPosition { epoch: *epoch, part: EpochPart::Bytes(position) }
            };
            let mut start = 0;
            for row in taken {
                if start >= from {
                    rows.push(row);
                }
                start += bytes(row);
            }
        }
        (rows, reached)
    }

    /// Executes the state machine's next action, if there is one. Err: the sink cannot continue.
    fn act(&mut self, kafka: &mut Kafka, now: u64, rng: &mut SmallRng, healthy: bool) -> Result<(), SlotOutcome> {
        let Some(action) = self.slot.next(self.permitted, now) else { return Ok(()) };
        let took_ms = rng.random_range(0..TIME_MS);
        let mut fails = |percent: u32| !healthy && rng.random_range(0..100) < percent;
        let event = match action {
            Action::Fence if fails(20) => Event::Unknown,
            Action::Fence => {
                self.producer = kafka.fence();
                if fails(20) { Event::Unknown } else { Event::Fenced }
            }
            Action::ReadMarker if fails(20) => Event::Unknown,
            Action::ReadMarker => {
                let read = |(offset, metadata): &(i64, String)| {
                    let metadata = if self.faults.forgets_parts { "" } else { metadata };
                    CommitPosition::from_offset(*offset, metadata).expect("written by us")
                };
                Event::Marker(kafka.marker.as_ref().map(read))
            }
            Action::Commit { .. } if self.producer != kafka.producer => Event::Unknown,
            Action::Commit { skip, upto } => {
                // A new transaction after an abort: what was open under this producer is discarded.
                kafka.open = Some(Open::default());
                let (rows, reached) = self.rows(skip, upto);
                let part = if fails(15) { Some(rows.len() / 2) } else { None };
                let open = kafka.open.as_mut().expect("just begun");
                open.rows.extend(rows.iter().take(part.unwrap_or(rows.len())));
                if part.is_some() {
                    Event::Unknown
                } else {
                    open.marker = Some(reached.to_offset());
                    match () {
                        () if fails(15) => {
                            kafka.late.push(self.producer);
                            Event::Unknown
                        }
                        () => {
                            kafka.end(self.producer);
                            // The client has resent the commit, because the first request was not answered.
                            let twice = fails(25);
                            if twice {
                                kafka.late.push(self.producer);
                            }
                            let twice = twice && !self.faults.trusts_success;
                            if fails(15) { Event::Unknown } else { Event::Committed { upto: reached, took_ms, twice } }
                        }
                    }
                }
            }
        };
        match self.slot.step(action, event, now) {
            SlotOutcome::Nothing => Ok(()),
            SlotOutcome::Stored(upto) => {
                self.segments.retain(|(epoch, _)| CommitPosition::whole(*epoch) > upto);
                Ok(())
            }
            stopped => Err(stopped),
        }
    }
}

/// The transaction timeout.
const TIME_MS: u64 = 1000;

/// Runs one seed; Err describes what went wrong. The sink first sends each epoch in one transaction, as older versions
/// did, and splits epochs after a simulated upgrade.
fn run(seed: u64, faults: Faults) -> Result<(), String> {
    let mut rng = SmallRng::seed_from_u64(seed);
    let mut kafka = Kafka::default();
    let mut last = Checkpoint::default();
    let whole = TransactionBudget::within(u64::MAX / 2, u64::MAX / 2, u64::MAX / 2, TIME_MS);
    let parts = TransactionBudget::within(rng.random_range(1..12), 1, 12, TIME_MS);
    let upgrade = rng.random_range(0..300);
    let mut owners = vec![Owner::new(&last, whole, faults)];
    let (mut epoch, mut now) = (0, 0);
    for step in 0..300 {
        now += rng.random_range(0..2000);
        let budget = if step < upgrade { whole } else { parts };
        if step == upgrade {
            owners = vec![Owner::new(&last, budget, faults)];
        }
        // The newest sink instance is the job's current one; the others are zombies.
        let youngest = owners.len() - 1;
        match rng.random_range(0..100) {
            0..25 => {
                let owner = &mut owners[youngest];
                for _ in 0..rng.random_range(1..4) {
                    owner.unsealed.push(owner.next_row);
                    owner.next_row += 1;
                }
            }
            25..45 => {
                epoch += 1;
                let checkpoint = owners[youngest].checkpoint(epoch);
                // One checkpoint in four is aborted, and its rows become part of the next one.
                if rng.random_range(0..4) > 0 {
                    last = checkpoint;
                    // The notification that the checkpoint has completed may never reach the sink.
                    if rng.random_range(0..4) > 0 {
                        owners[youngest].permitted = epoch;
                    }
                }
            }
            45..48 => {
                if rng.random_range(0..2) == 0 {
                    owners.remove(youngest);
                }
                owners.push(Owner::new(&last, budget, faults));
            }
            48..52 if !kafka.late.is_empty() => {
                let by = kafka.late.remove(0);
                kafka.end(by);
            }
            _ => {
                let which = rng.random_range(0..owners.len());
                match owners[which].act(&mut kafka, now, &mut rng, false) {
                    Ok(()) => {}
                    // An older sink instance finds newer rows recorded in Kafka, and so learns that it is a zombie.
                    Err(SlotOutcome::Rewound { .. }) if which < youngest => drop(owners.remove(which)),
                    Err(stopped) => return Err(format!("{stopped:?}")),
                }
            }
        }
    }
    // No more faults from here on: the remaining rows are delivered.
    let mut owner = Owner::new(&last, parts, faults);
    let mut turns = 0;
    while !owner.slot.is_settled(owner.permitted) {
        now += 60_000;
        owner.act(&mut kafka, now, &mut rng, true).map_err(|stopped| format!("{stopped:?}"))?;
        while let Some(by) = kafka.late.pop() {
            kafka.end(by);
        }
        turns += 1;
        if turns > 10_000 {
            return Err(format!("rows are left: {:?}", owner.segments));
        }
    }
    let expected: Vec<u64> = (0..last.next_row).collect();
    if kafka.log != expected {
        return Err(format!("the log holds {:?}, expected the rows up to {}", kafka.log, last.next_row));
    }
    Ok(())
}

const SEEDS: std::ops::Range<u64> = 0..3000;

#[test]
fn every_row_is_in_the_log_once_whatever_happens_to_its_owners() {
    for seed in SEEDS {
        run(seed, Faults::default()).unwrap_or_else(|what| panic!("seed {seed}: {what}"));
    }
}

#[test]
fn each_bug_is_caught() {
    let with = |bugs| Faults { bugs, ..Faults::default() };
    for faults in [
        with(Bugs { no_marker: true, ..Bugs::default() }),
        with(Bugs { blind_retry: true, ..Bugs::default() }),
        Faults { forgets_parts: true, ..Faults::default() },
        Faults { trusts_success: true, ..Faults::default() },
    ] {
        let caught = SEEDS.filter(|seed| run(*seed, faults).is_err()).count();
        // Fewer seeds catch this bug: a late commit request does harm only if the next transaction has sent half of its rows.
        let least = if faults.trusts_success { 20 } else { 100 };
        assert!(caught > least, "{faults:?} is seen by {caught} seeds");
    }
}

/// A budget that allows megabytes per transaction from the start.
fn budget() -> TransactionBudget {
    TransactionBudget::new(300_000)
}

fn committed(upto: CommitPosition) -> Event {
    Event::Committed { upto, took_ms: 1, twice: false }
}

fn commit(epoch: u64) -> Action {
    Action::Commit { skip: 0, upto: CommitPosition::whole(epoch) }
}

#[test]
fn lost_marker_stops_the_slot_only_if_rows_depend_on_it() {
    let lost = |pending: &[u64], on_lost| {
        let slot = TransactionSlot::new(Some(CommitPosition::whole(5)), on_lost, budget(), Bugs::default());
        let mut slot = slot.restored_from(6, Some(6));
        pending.iter().for_each(|epoch| slot.add(*epoch, 1));
        assert_eq!(slot.next(9, 0), Some(Action::Fence));
        slot.step(Action::Fence, Event::Fenced, 0);
        assert_eq!(slot.next(9, 0), Some(Action::ReadMarker));
        (slot.step(Action::ReadMarker, Event::Marker(None), 0), slot)
    };
    let (known, six) = (CommitPosition::whole(5), SlotOutcome::Stored(CommitPosition::whole(6)));
    assert_eq!(lost(&[6], MarkerLostPolicy::Fail).0, SlotOutcome::MarkerLost { known, found: None });
    assert_eq!(lost(&[], MarkerLostPolicy::Fail).0, SlotOutcome::Nothing);
    assert_eq!(lost(&[6], MarkerLostPolicy::AssumeCommitted).0, six);
    let (outcome, slot) = lost(&[6, 7], MarkerLostPolicy::AssumeLost);
    assert_eq!((outcome, slot.next(6, 0)), (SlotOutcome::Nothing, Some(commit(6))));
    // Epoch 7 was produced after the restore, so no earlier producer can have sent it, and losing the progress marker
    // in Kafka does no harm.
    assert_eq!(lost(&[7], MarkerLostPolicy::Fail).0, SlotOutcome::Nothing);
    let (outcome, mut slot) = lost(&[6, 7], MarkerLostPolicy::AssumeCommitted);
    assert_eq!((outcome, slot.oldest(), slot.committed()), (six, Some(7), None));
    // The loss of the progress marker in Kafka is handled only once: after a later failed commit, a missing marker
    // means that nothing was written.
    slot.step(commit(7), Event::Unknown, 0);
    slot.step(Action::Fence, Event::Fenced, 0);
    assert_eq!(slot.step(Action::ReadMarker, Event::Marker(None), 0), SlotOutcome::Nothing);
    assert_eq!(slot.oldest(), Some(7));
}

#[test]
fn checkpointed_part_is_not_resent_when_the_marker_is_lost() {
    let part = CommitPosition { epoch: 6, part: EpochPart::Bytes(40) };
    let slot = TransactionSlot::new(Some(part), MarkerLostPolicy::AssumeLost, budget(), Bugs::default());
    let mut slot = slot.restored_from(6, Some(6));
    slot.add(6, 100);
    slot.step(Action::Fence, Event::Fenced, 0);
    assert_eq!(slot.step(Action::ReadMarker, Event::Marker(None), 0), SlotOutcome::Nothing);
    assert_eq!(slot.next(6, 0), Some(Action::Commit { skip: 40, upto: CommitPosition::whole(6) }));
}

#[test]
fn marker_for_an_epoch_staged_before_the_first_read_is_ours() {
    let mut slot =
        TransactionSlot::new(None, MarkerLostPolicy::Fail, budget(), Bugs::default()).restored_from(6, Some(5));
    slot.add(6, 1);
    slot.step(Action::Fence, Event::Fenced, 0);
    let found = Some(CommitPosition::whole(6));
    assert_eq!(slot.step(Action::ReadMarker, Event::Marker(found), 0), SlotOutcome::Stored(CommitPosition::whole(6)));
}

/// Sends all pending rows over a link that carries `link_bytes` per transaction. Returns the attempted sizes.
fn send_all(slot: &mut TransactionSlot, permitted: u64, link_bytes: u64) -> Vec<u64> {
    let (mut now, mut sizes, mut marker) = (0, Vec::new(), None);
    while !slot.is_settled(permitted) {
        let action = slot.next(permitted, now).expect("there is something to do");
        let event = match action {
            Action::Fence => Event::Fenced,
            Action::ReadMarker => Event::Marker(marker),
            Action::Commit { skip, upto } => {
                let bytes = slot.bytes_upto(upto) - skip;
                sizes.push(bytes);
                if bytes <= link_bytes {
                    marker = Some(upto);
                    Event::Committed { upto, took_ms: 300_000 * bytes / link_bytes, twice: false }
                } else {
                    Event::Unknown
                }
            }
        };
        assert!(sizes.len() < 2000, "{sizes:?}");
        slot.step(action, event, now);
        now += BACKOFF_MAX_MS;
    }
    sizes
}

#[test]
fn large_epoch_is_split_into_several_transactions() {
    const MIB: u64 = 1 << 20;
    // The bytes that ten megabits a second carry in five minutes, and a tenth of that.
    for (link_bytes, in_vain) in [(375 * MIB, 0), (36 * MIB, 0), (4 * MIB, 3)] {
        let mut slot = TransactionSlot::new(None, MarkerLostPolicy::Fail, budget(), Bugs::default());
        slot.add(1, 1024 * MIB);
        let sizes = send_all(&mut slot, 1, link_bytes);
        let failed = sizes.iter().filter(|bytes| **bytes > link_bytes).count();
        let sent: u64 = sizes.iter().filter(|bytes| **bytes <= link_bytes).sum();
        assert_eq!((failed, sent, slot.oldest()), (in_vain, 1024 * MIB, None), "{sizes:?}");
    }
}

#[test]
fn small_epochs_go_together_and_attempts_back_off() {
    let most = budget().bytes();
    let mut slot = TransactionSlot::new(
        None,
        MarkerLostPolicy::Fail,
        TransactionBudget::within(most, most, most, 1000),
        Bugs::default(),
    );
    for (epoch, bytes) in [(1, most + 1), (2, 1), (3, most), (5, 1)] {
        slot.add(epoch, bytes);
    }
    slot.step(Action::Fence, Event::Fenced, 0);
    slot.step(Action::ReadMarker, Event::Marker(None), 0);
    let first = CommitPosition { epoch: 1, part: EpochPart::Bytes(most) };
    for (permitted, expected) in [
        (0, None),
        (4, Some(Action::Commit { skip: 0, upto: first })),
        (4, Some(Action::Commit { skip: most, upto: CommitPosition::whole(2) })),
        (4, Some(commit(3))),
        (4, None),
        (5, Some(commit(5))),
    ] {
        let action = slot.next(permitted, 0);
        assert_eq!(action, expected);
        if let Some(action @ Action::Commit { upto, .. }) = action {
            slot.step(action, committed(upto), 0);
        }
    }
    assert!(slot.is_settled(9));
    // The offset that records the sink's progress is rewritten after a day, or Kafka would expire it.
    assert_eq!(slot.next(9, REFRESH_MS - 1), None);
    let refresh = commit(5);
    assert_eq!(slot.next(9, REFRESH_MS), Some(refresh));
    slot.step(refresh, Event::Unknown, REFRESH_MS);
    let mut now = REFRESH_MS;
    for backoff in [100, 200, 400] {
        assert_eq!(slot.next(9, now + backoff - 1), None);
        now += backoff;
        assert_eq!(slot.next(9, now), Some(Action::Fence));
        slot.step(Action::Fence, Event::Unknown, now);
    }
}

#[test]
fn quiet_slot_refreshes_its_marker_soon_after_a_start() {
    let slot = TransactionSlot::new(Some(CommitPosition::whole(5)), MarkerLostPolicy::Fail, budget(), Bugs::default());
    let mut slot = slot.restored_from(5, Some(5));
    slot.step(Action::Fence, Event::Fenced, 0);
    slot.step(Action::ReadMarker, Event::Marker(Some(CommitPosition::whole(5))), 0);
    assert_eq!(slot.next(9, REFRESH_FIRST_MS - 1), None);
    assert_eq!(slot.next(9, REFRESH_FIRST_MS), Some(commit(5)));
    slot.step(commit(5), committed(CommitPosition::whole(5)), REFRESH_FIRST_MS);
    assert_eq!(slot.wakes_at_ms(9), Some(REFRESH_FIRST_MS + REFRESH_MS));
}

#[test]
fn rewind_before_the_marker_is_refused_until_an_older_marker_was_seen() {
    let start = |found| {
        let slot =
            TransactionSlot::new(Some(CommitPosition::whole(4)), MarkerLostPolicy::Fail, budget(), Bugs::default());
        let mut slot = slot.restored_from(5, Some(5));
        slot.step(Action::Fence, Event::Fenced, 0);
        assert_eq!(slot.unchecked(), Some(5), "a checkpoint before the look says so");
        (slot.step(Action::ReadMarker, Event::Marker(Some(found)), 0), slot)
    };
    // A restore must fail if Kafka has rows newer than the checkpoint, whether of a whole epoch or of a part of one.
    for found in [CommitPosition::whole(7), CommitPosition { epoch: 6, part: EpochPart::Bytes(1) }] {
        let (outcome, slot) = start(found);
        assert_eq!(outcome, SlotOutcome::Rewound { restored: 5, found });
        assert_eq!((slot.unchecked(), slot.is_settled(9)), (Some(5), false));
    }
    for found in [CommitPosition::whole(5), CommitPosition::whole(4)] {
        let (outcome, mut slot) = start(found);
        assert_eq!((outcome, slot.unchecked()), (SlotOutcome::Stored(found), None));
        // Once the restored checkpoint has passed its check, newer progress in Kafka is the sink's own, and no error.
        slot.add(6, 1);
        slot.step(commit(6), Event::Unknown, 0);
        slot.step(Action::Fence, Event::Fenced, 0);
        let six = CommitPosition::whole(6);
        assert_eq!(slot.step(Action::ReadMarker, Event::Marker(Some(six)), 0), SlotOutcome::Stored(six));
    }
}

#[test]
fn marker_from_before_a_restored_backup_drops_no_new_rows() {
    for allows_rewind in [false, true] {
        let slot = TransactionSlot::new(None, MarkerLostPolicy::Fail, budget(), Bugs::default());
        let mut slot = slot.restored_from(5, Some(5)).allow_rewind(allows_rewind);
        (5..=9).for_each(|epoch| slot.add(epoch, 1));
        let found = CommitPosition::whole(8);

        slot.step(Action::Fence, Event::Fenced, 0);
        let outcome = slot.step(Action::ReadMarker, Event::Marker(Some(found)), 0);

        assert_eq!(outcome == SlotOutcome::Rewound { restored: 5, found }, !allows_rewind);
        assert_eq!(slot.oldest(), Some(if allows_rewind { 6 } else { 5 }));
        assert_eq!(slot.unchecked(), Some(5));
    }
}

#[test]
fn marker_from_before_a_restored_backup_drops_no_rows_that_the_refused_run_has_checkpointed() {
    let slot = TransactionSlot::new(None, MarkerLostPolicy::Fail, budget(), Bugs::default());
    let mut slot = slot.restored_from(7, Some(5)).allow_rewind(true);
    slot.add(7, 1);

    slot.step(Action::Fence, Event::Fenced, 0);
    slot.step(Action::ReadMarker, Event::Marker(Some(CommitPosition::whole(7))), 0);

    assert_eq!(slot.next(7, 0), Some(Action::Commit { skip: 0, upto: CommitPosition::whole(7) }));
}
