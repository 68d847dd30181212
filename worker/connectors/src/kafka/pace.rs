//! Chooses the partition to read next: among those that have records, the one that is furthest behind in event time.
//!
//! A partition that is ahead waits a limited time for one whose records are still being fetched, and a small number of
//! records waits briefly for more. Partitions with the same watermark take turns. Here a partition is only an index.

/// The longest time that the source asks its task to wait before polling again.
pub const WAIT_MS: i64 = 10;

/// If a partition has only a few records ready (fewer than [`RUSH`]), the source waits this long for more: a batch of a few rows
/// costs as much as a large one.
const PAUSE_MS: i64 = 5;
const RUSH: usize = 1024;

/// Partitions that are ahead in event time wait this long for a lagging partition whose records are being fetched.
const PATIENCE_MS: i64 = 100;

/// When one Kafka partition was last read and whether it ran out of records, used to choose the partition to read next.
#[derive(Debug, Default)]
pub struct PartitionPace {
    /// The last read found no more records.
    pub at_end: bool,
    /// When the partition ran out of records.
    dry_since: Option<i64>,
    read_at: i64,
    /// Sequence number of the last read of this partition, counted over all partitions.
    turn: u64,
}

impl PartitionPace {
    /// Records a read of this partition; `turn` counts the reads of all partitions.
    pub fn read(&mut self, turn: u64, now_ms: i64) {
        (self.turn, self.read_at) = (turn, now_ms);
    }
}

/// The available records and watermark of a Kafka partition, as a candidate for the next read.
pub struct PartitionCandidate<'a> {
    pub split: usize,
    pub pace: &'a mut PartitionPace,
    /// Number of records that can be read now.
    pub ready: usize,
    /// The partition's watermark; `i64::MIN` before the first one.
    pub watermark: i64,
}

/// The Kafka source's next step: read the partition with this index, or wait this many milliseconds.
#[derive(Debug, PartialEq, Eq)]
pub enum PartitionChoice {
    Read(usize),
    Wait(i64),
}

pub fn choose<'a>(assigned: impl Iterator<Item = PartitionCandidate<'a>>, now_ms: i64) -> PartitionChoice {
    let mut best: Option<(i64, u64, usize)> = None;
    let mut wait = WAIT_MS;
    // The lowest watermark of a partition whose records are being fetched.
    let mut missed = i64::MAX;

    for PartitionCandidate { split, pace, ready, watermark } in assigned {
        if ready == 0 {
            let since = *pace.dry_since.get_or_insert(now_ms);
            if !pace.at_end && now_ms - since < PATIENCE_MS {
                missed = missed.min(watermark);
            }
            continue;
        }

        pace.dry_since = None;
        let rests = PAUSE_MS - (now_ms - pace.read_at);
        if ready < RUSH && rests > 0 {
            wait = wait.min(rests);
            continue;
        }

        let candidate = (watermark, pace.turn, split);
        if best.is_none_or(|best| candidate < best) {
            best = Some(candidate);
        }
    }

    match best {
        Some((watermark, _, split)) if watermark <= missed => PartitionChoice::Read(split),
        Some(_) => PartitionChoice::Wait(1),
        None => PartitionChoice::Wait(wait.clamp(1, WAIT_MS)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};

    /// Calls `choose` with the (ready, watermark) pair of each partition.
    fn choice(paces: &mut [PartitionPace], assigned: &[(usize, i64)], now_ms: i64) -> PartitionChoice {
        let assigned = assigned.iter().zip(paces).enumerate();
        choose(
            assigned.map(|(split, (&(ready, watermark), pace))| PartitionCandidate { split, pace, ready, watermark }),
            now_ms,
        )
    }

    fn paces(count: usize) -> Vec<PartitionPace> {
        (0..count).map(|_| PartitionPace::default()).collect()
    }

    #[test]
    fn partition_ahead_waits_a_limited_time_for_one_behind() {
        let mut two = paces(2);
        assert_eq!(choice(&mut two, &[(5000, 7), (0, 3)], 1000), PartitionChoice::Wait(1));
        assert_eq!(choice(&mut two, &[(5000, 7), (0, 3)], 1000 + PATIENCE_MS - 1), PartitionChoice::Wait(1));
        assert_eq!(choice(&mut two, &[(5000, 7), (0, 3)], 1000 + PATIENCE_MS), PartitionChoice::Read(0));
        assert_eq!(choice(&mut two, &[(5000, 7), (1, 3)], 1200), PartitionChoice::Read(1));
        // When a partition runs out of records again, the others wait for it again, unless the broker has reported its end.
        assert_eq!(choice(&mut two, &[(5000, 7), (0, 3)], 1201), PartitionChoice::Wait(1));
        two[1].at_end = true;
        assert_eq!(choice(&mut two, &[(5000, 7), (0, 3)], 1202), PartitionChoice::Read(0));
        assert_eq!(choice(&mut two, &[(0, 7), (0, 3)], 1203), PartitionChoice::Wait(WAIT_MS));
    }

    #[test]
    fn few_records_wait_a_moment_for_more() {
        let mut one = paces(1);
        one[0].read(1, 1000);
        assert_eq!(choice(&mut one, &[(RUSH - 1, 0)], 1001), PartitionChoice::Wait(PAUSE_MS - 1));
        assert_eq!(choice(&mut one, &[(RUSH, 0)], 1001), PartitionChoice::Read(0));
        assert_eq!(choice(&mut one, &[(1, 0)], 1000 + PAUSE_MS), PartitionChoice::Read(0));
    }

    #[test]
    fn partitions_with_equal_watermarks_take_turns() {
        let mut three = paces(3);
        for turn in 1..=9 {
            let PartitionChoice::Read(split) = choice(&mut three, &[(5000, i64::MIN); 3], 1000) else {
                panic!("all are full")
            };
            assert_eq!(split as u64, (turn - 1) % 3);
            three[split].read(turn, 1000);
        }
    }

    /// Simulates partitions whose records arrive randomly, until all are read. Err describes what `choose` did wrong.
    fn drive(
        seed: u64,
        choose: fn(&mut [PartitionPace], &[(usize, i64)], i64) -> PartitionChoice,
    ) -> Result<(), String> {
        let mut rng = SmallRng::seed_from_u64(seed);
        let count = rng.random_range(1..6);
        let mut paces = paces(count);
        let mut coming: Vec<usize> = (0..count).map(|_| rng.random_range(0..30_000)).collect();
        let (mut assigned, mut dry) = (vec![(0, i64::MIN); count], vec![None; count]);
        let (mut turn, mut now) = (0, 1000);
        for _ in 0..100_000 {
            if coming.iter().all(|records| *records == 0) && assigned.iter().all(|(ready, _)| *ready == 0) {
                return Ok(());
            }
            for split in 0..count {
                let fetched = if rng.random_bool(0.1) { rng.random_range(0..=coming[split].min(4000)) } else { 0 };
                coming[split] -= fetched;
                assigned[split].0 += fetched;
                dry[split] = if assigned[split].0 > 0 { None } else { dry[split].or(Some(now)) };
            }
            match choose(&mut paces, &assigned, now) {
                PartitionChoice::Read(chosen) => {
                    let (ready, mine) = assigned[chosen];
                    if ready == 0 {
                        return Err(format!("seed {seed}: lane {chosen} has nothing"));
                    }
                    for (split, &(ready, watermark)) in assigned.iter().enumerate().filter(|split| split.1.1 < mine) {
                        let dry_shortly = dry[split].is_some_and(|since| now - since < PATIENCE_MS);
                        if ready >= RUSH || dry_shortly && !paces[split].at_end {
                            return Err(format!("seed {seed}: {chosen} at {mine} before {split} at {watermark}"));
                        }
                    }
                    let taken = ready.min(8192);
                    turn += 1;
                    paces[chosen].read(turn, now);
                    paces[chosen].at_end = taken == ready && coming[chosen] == 0;
                    assigned[chosen] = (ready - taken, mine.max(0) + rng.random_range(0..=taken as i64));
                }
                PartitionChoice::Wait(ms) if (1..=WAIT_MS).contains(&ms) => now += ms,
                PartitionChoice::Wait(ms) => return Err(format!("seed {seed}: a wait of {ms} ms")),
            }
            now += rng.random_range(0..3);
        }
        Err(format!("seed {seed}: {coming:?} and {assigned:?} are left at {now}"))
    }

    #[test]
    fn furthest_behind_is_read_first_and_every_record_eventually() {
        (0..300).try_for_each(|seed| drive(seed, choice)).expect("in order");
    }

    #[test]
    fn choices_that_ignore_the_order_or_a_partition_are_caught() {
        let first_come = |_: &mut [PartitionPace], assigned: &[(usize, i64)], _| {
            assigned.iter().position(|(ready, _)| *ready > 0).map_or(PartitionChoice::Wait(1), PartitionChoice::Read)
        };
        assert!((0..300).try_for_each(|seed| drive(seed, first_come)).is_err());
        let never_few = |paces: &mut [PartitionPace], assigned: &[(usize, i64)], now| {
            let many: Vec<_> = assigned.iter().map(|&(ready, at)| (if ready < RUSH { 0 } else { ready }, at)).collect();
            choice(paces, &many, now)
        };
        let error = (0..300).try_for_each(|seed| drive(seed, never_few)).expect_err("few are left for ever");
        assert!(error.contains("are left at"), "{error}");
    }
}
