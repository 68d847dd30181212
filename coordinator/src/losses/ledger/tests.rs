//! Tests that a job's losses are counted exactly once, whenever its regions restart and its checkpoints complete.

use super::*;
use crate::test_plans;
use proptest::prelude::*;

/// One source. Every third row of its input is bad, and a gap is seen only once.
#[derive(Clone, Copy, Default)]
struct Region {
    incarnation: u64,
    deployed_at: u64,
    position: u64,
    checkpointed: u64,
    furthest: u64,
    gaps: u64,
}

#[derive(Default)]
struct Job {
    regions: [Region; 2],
    incarnation: u64,
    all_gaps: u64,
    checkpoint: Option<Box<CheckpointLosses>>,
    reported: ReportedLosses,
}

impl Job {
    fn list_current_losses(&self) -> CurrentLosses {
        let kind = test_plans::source("a", SourceConnector::Nexmark(test_plans::nexmark()), None);
        let mut current = CurrentLosses::default();
        for (number, region) in (0..).zip(self.regions) {
            let bad_rows = region.position / 3 - region.deployed_at / 3;
            let counts = [(Counter::BadRows, bad_rows), (Counter::LostRows, region.gaps)].into_iter().collect();
            let first = format!("line {}", region.deployed_at / 3 * 3 + 3);
            let losses = LossCounts::of_subtask(&counts, (bad_rows > 0).then_some(first.as_str()));
            current.add_subtask(number, Incarnation(region.incarnation), &kind, &losses);
        }
        current
    }

    fn send_heartbeat(&mut self) {
        let current = self.list_current_losses();
        record_losses(&mut self.reported, self.checkpoint.as_deref(), &current);
    }

    fn read(&mut self, region: usize, rows: u64, gaps: u64) {
        let region = &mut self.regions[region];
        region.position += rows;
        region.furthest = region.furthest.max(region.position);
        region.gaps += gaps;
        self.all_gaps += gaps;
        self.send_heartbeat();
    }

    fn restart(&mut self, region: usize) {
        self.incarnation += 1;
        let Region { checkpointed, furthest, .. } = self.regions[region];
        let incarnation = self.incarnation;
        self.regions[region] =
            Region { incarnation, deployed_at: checkpointed, position: checkpointed, checkpointed, furthest, gaps: 0 };
    }

    fn take_checkpoint(&mut self) {
        self.checkpoint =
            build_checkpoint_losses(self.checkpoint.as_deref(), self.list_current_losses(), &self.reported);
        self.regions.iter_mut().for_each(|region| region.checkpointed = region.position);
        self.send_heartbeat();
    }

    fn count_bad_rows(&self, select: fn(&Region) -> u64) -> u64 {
        self.regions.iter().map(|region| select(region) / 3).sum()
    }
}

proptest! {
    #[test]
    fn each_loss_is_counted_once(steps in prop::collection::vec((0..4, 0..2usize, 0..8u64, 0..2u64), 0..60)) {
        let mut job = Job::default();
        for (step, region, rows, gaps) in steps {
            let shown_before = job.reported.highest.counts[Counter::BadRows];
            match step {
                0 => job.restart(region),
                1 => job.take_checkpoint(),
                _ => job.read(region, rows, gaps),
            }

            let stored = job.checkpoint.as_ref().map(|checkpoint| checkpoint.total.counts).unwrap_or_default();
            prop_assert_eq!(stored[Counter::BadRows], job.count_bad_rows(|region| region.checkpointed));
            prop_assert!(step != 1 || stored[Counter::LostRows] == job.all_gaps);

            let shown = job.reported.highest.counts;
            prop_assert_eq!(shown[Counter::LostRows], job.all_gaps);
            prop_assert!(shown[Counter::BadRows] >= shown_before.max(job.count_bad_rows(|region| region.position)));
            prop_assert!(shown[Counter::BadRows] <= job.count_bad_rows(|region| region.furthest));
            prop_assert!(job.reported.deployments.len() <= 3 * job.regions.len());
        }
    }
}

#[test]
fn first_bad_row_stays_the_first_after_a_restart() {
    let mut job = Job::default();
    job.read(0, 4, 0);
    job.take_checkpoint();
    job.restart(0);
    job.read(0, 4, 0);
    job.take_checkpoint();

    let total = job.checkpoint.expect("there are losses").total;
    assert_eq!((total.counts[Counter::BadRows], total.example(Counter::BadRows)), (2, Some("line 3")));
}

#[test]
fn checkpoint_of_a_job_without_losses_stores_none() {
    let mut job = Job::default();
    job.read(0, 2, 0);
    job.take_checkpoint();
    assert_eq!((job.checkpoint, job.reported), (None, ReportedLosses::default()));
}
