//! The order and timing of faults, as a pure function of the seed.

use crate::proxy::ProxyDirection;
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use std::fmt;
use std::ops::RangeInclusive;
use std::time::Duration;

/// The kinds of fault that a test can inject into a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FaultKind {
    KillWorker,
    KillCoordinator,
    FreezeWorker,
    FreezeCoordinator,
    CutData,
    CutControl,
    StoreDown,
    DiskFull,
    Rescale,
    Upgrade,
    Drain,
    /// Kills the Kafka broker. Only for jobs that use Kafka.
    KillBroker,
    FreezeBroker,
    /// Rotates the root certificate. Only for clusters with TLS.
    ReplaceRoot,
}

impl FaultKind {
    pub const BROKER: [FaultKind; 2] = [FaultKind::KillBroker, FaultKind::FreezeBroker];

    /// The fault kinds that apply to any cluster.
    pub const ALL: [FaultKind; 11] = [
        FaultKind::KillWorker,
        FaultKind::KillCoordinator,
        FaultKind::FreezeWorker,
        FaultKind::FreezeCoordinator,
        FaultKind::CutData,
        FaultKind::CutControl,
        FaultKind::StoreDown,
        FaultKind::DiskFull,
        FaultKind::Rescale,
        FaultKind::Upgrade,
        FaultKind::Drain,
    ];
}

/// The way in which a test breaks a network link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkCut {
    /// Existing and new connections are reset.
    Reset,
    /// No data gets through the link, and neither end is notified.
    Silent,
    /// No data gets through the link in the given direction.
    HalfOpen(ProxyDirection),
}

/// A fault to inject into a cluster. Workers are identified by index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClusterFault {
    /// kill -9, and a restart after the fault's duration.
    KillWorker(usize),
    KillCoordinator,
    /// SIGSTOP for the fault's duration. Longer than the heartbeat timeout, it makes the worker a zombie.
    FreezeWorker(usize),
    FreezeCoordinator,
    /// Cuts the connections from the other workers to this worker.
    CutData(usize, LinkCut),
    /// Cuts the connection between this worker and the coordinator.
    CutControl(usize, LinkCut),
    StoreDown,
    DiskFull(usize),
    /// Rescales the running job to this parallelism.
    Rescale(u32),
    /// Stops the job with a savepoint, and starts a new job from it at this parallelism.
    Upgrade(u32),
    /// Moves the worker's tasks to other workers; it accepts tasks again after the fault's duration.
    Drain(usize),
    /// kill -9, and a restart after the fault's duration.
    KillBroker,
    FreezeBroker,
    /// Rotates the root certificate. The old root is dropped once all workers have a certificate from the new one.
    ReplaceRoot,
}

/// A part of a test cluster, such as a worker or the job, that only one injected fault may affect at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FaultTarget {
    Coordinator,
    Worker(usize),
    Store,
    Job,
    Broker,
    Root,
}

impl ClusterFault {
    pub fn targets(&self) -> Vec<FaultTarget> {
        match self {
            ClusterFault::KillWorker(n)
            | ClusterFault::FreezeWorker(n)
            | ClusterFault::CutData(n, _)
            | ClusterFault::CutControl(n, _)
            | ClusterFault::DiskFull(n)
            | ClusterFault::Drain(n) => vec![FaultTarget::Worker(*n)],
            ClusterFault::KillCoordinator | ClusterFault::FreezeCoordinator => vec![FaultTarget::Coordinator],
            ClusterFault::StoreDown => vec![FaultTarget::Store],
            ClusterFault::Rescale(_) => vec![FaultTarget::Job],
            ClusterFault::KillBroker | ClusterFault::FreezeBroker => vec![FaultTarget::Broker],
            ClusterFault::ReplaceRoot => vec![FaultTarget::Root],
            // An upgrade also blocks faults of the coordinator: if the new job's submission lost its response, the test
            // could not tell whether it had failed.
            ClusterFault::Upgrade(_) => vec![FaultTarget::Job, FaultTarget::Coordinator],
        }
    }
}

impl fmt::Display for ClusterFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let worker = |n: &usize| n + 1;
        match self {
            ClusterFault::KillWorker(n) => write!(f, "kill -9 worker {}", worker(n)),
            ClusterFault::KillCoordinator => write!(f, "kill -9 coordinator"),
            ClusterFault::FreezeWorker(n) => write!(f, "SIGSTOP worker {}", worker(n)),
            ClusterFault::FreezeCoordinator => write!(f, "SIGSTOP coordinator"),
            ClusterFault::CutData(n, cut) => write!(f, "cut the others from worker {} ({cut:?})", worker(n)),
            ClusterFault::CutControl(n, cut) => write!(f, "cut worker {} from the coordinator ({cut:?})", worker(n)),
            ClusterFault::StoreDown => write!(f, "store down"),
            ClusterFault::DiskFull(n) => write!(f, "disk full at worker {}", worker(n)),
            ClusterFault::Rescale(to) => write!(f, "rescale to {to}"),
            ClusterFault::Upgrade(to) => write!(f, "savepoint, stop, submit again at {to}"),
            ClusterFault::Drain(n) => write!(f, "drain worker {}", worker(n)),
            ClusterFault::KillBroker => write!(f, "kill -9 broker"),
            ClusterFault::FreezeBroker => write!(f, "SIGSTOP broker"),
            ClusterFault::ReplaceRoot => write!(f, "replace the root"),
        }
    }
}

/// A fault to inject, with its timing. It begins `pause` after the previous fault began, or once no other fault affects
/// its targets, and ends after `lasts`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScheduledFault {
    pub pause: Duration,
    pub fault: ClusterFault,
    pub lasts: Duration,
}

/// The fault kinds and value ranges from which a random fault schedule is drawn.
#[derive(Clone, Debug)]
pub struct FaultScheduleOptions {
    pub workers: usize,
    pub kinds: Vec<FaultKind>,
    pub parallelism: RangeInclusive<u32>,
    /// Range of milliseconds for which a worker stays frozen (SIGSTOP).
    pub freeze_ms: RangeInclusive<u64>,
    pub pause_ms: RangeInclusive<u64>,
}

/// Draws `count` faults in rounds that contain each fault kind once, so that even a short schedule covers all kinds.
pub fn schedule(seed: u64, count: usize, menu: &FaultScheduleOptions) -> Vec<ScheduledFault> {
    assert!(!menu.kinds.is_empty(), "nothing to draw from");
    let mut rng = SmallRng::seed_from_u64(seed);
    let mut round: Vec<FaultKind> = Vec::new();
    let mut parallelism = 0;
    (0..count)
        .map(|_| {
            if round.is_empty() {
                round = menu.kinds.clone();
                round.shuffle(&mut rng);
            }
            let kind = round.pop().expect("it was filled");
            draw(kind, menu, &mut parallelism, &mut rng)
        })
        .collect()
}

fn draw(kind: FaultKind, menu: &FaultScheduleOptions, parallelism: &mut u32, rng: &mut SmallRng) -> ScheduledFault {
    // Pick the worker to hit. In a cluster without workers no worker faults are drawn, and this index is unused.
    let worker = rng.random_range(0..menu.workers.max(1));
    let cut = match rng.random_range(0..4) {
        0 => LinkCut::Reset,
        1 => LinkCut::Silent,
        2 => LinkCut::HalfOpen(ProxyDirection::ToServer),
        _ => LinkCut::HalfOpen(ProxyDirection::ToClient),
    };
    // Rescaling to the current parallelism would change nothing.
    let mut other = rng.random_range(menu.parallelism.clone());
    if other == *parallelism {
        other = if other == *menu.parallelism.end() { *menu.parallelism.start() } else { other + 1 };
    }
    let (fault, lasts) = match kind {
        FaultKind::KillWorker => (ClusterFault::KillWorker(worker), 200..=3000),
        FaultKind::KillCoordinator => (ClusterFault::KillCoordinator, 100..=2000),
        FaultKind::FreezeWorker => (ClusterFault::FreezeWorker(worker), menu.freeze_ms.clone()),
        FaultKind::FreezeCoordinator => (ClusterFault::FreezeCoordinator, 500..=4000),
        FaultKind::CutData => (ClusterFault::CutData(worker, cut), 500..=5000),
        FaultKind::CutControl => (ClusterFault::CutControl(worker, cut), 500..=5000),
        FaultKind::StoreDown => (ClusterFault::StoreDown, 500..=4000),
        FaultKind::DiskFull => (ClusterFault::DiskFull(worker), 500..=3000),
        FaultKind::Rescale => (ClusterFault::Rescale(other), 0..=0),
        FaultKind::Upgrade => (ClusterFault::Upgrade(other), 0..=0),
        FaultKind::Drain => (ClusterFault::Drain(worker), 500..=3000),
        FaultKind::KillBroker => (ClusterFault::KillBroker, 200..=3000),
        FaultKind::FreezeBroker => (ClusterFault::FreezeBroker, 500..=6000),
        FaultKind::ReplaceRoot => (ClusterFault::ReplaceRoot, 0..=0),
    };
    if matches!(kind, FaultKind::Rescale | FaultKind::Upgrade) {
        *parallelism = other;
    }
    let pause = Duration::from_millis(rng.random_range(menu.pause_ms.clone()));
    ScheduledFault { pause, fault, lasts: Duration::from_millis(rng.random_range(lasts)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn menu() -> FaultScheduleOptions {
        FaultScheduleOptions {
            workers: 3,
            kinds: FaultKind::ALL.to_vec(),
            parallelism: 1..=4,
            freeze_ms: 3000..=30_000,
            pause_ms: 200..=2000,
        }
    }

    #[test]
    fn same_seed_gives_the_same_faults() {
        assert_eq!(schedule(1, 100, &menu()), schedule(1, 100, &menu()));
        assert_ne!(schedule(1, 100, &menu()), schedule(2, 100, &menu()));
        // A shorter schedule is a prefix of a longer one, so a shorter run can reproduce a failure of the long run.
        assert_eq!(schedule(1, 100, &menu())[..20], schedule(1, 20, &menu()));
    }

    #[test]
    fn each_round_has_every_kind() {
        for seed in 0..20 {
            let steps = schedule(seed, FaultKind::ALL.len(), &menu());
            let count = |is_it: fn(&ClusterFault) -> bool| steps.iter().filter(|step| is_it(&step.fault)).count();
            assert_eq!(count(|f| matches!(f, ClusterFault::KillWorker(_))), 1);
            assert_eq!(count(|f| matches!(f, ClusterFault::KillCoordinator | ClusterFault::FreezeCoordinator)), 2);
            assert_eq!(count(|f| matches!(f, ClusterFault::CutData(..) | ClusterFault::CutControl(..))), 2);
            assert_eq!(
                count(|f| matches!(f, ClusterFault::Upgrade(_) | ClusterFault::Rescale(_) | ClusterFault::StoreDown)),
                3
            );
        }
    }

    #[test]
    fn parallelism_always_changes_and_stays_in_its_range() {
        let mut last = 0;
        for step in schedule(5, 500, &menu()) {
            if let ClusterFault::Rescale(to) | ClusterFault::Upgrade(to) = step.fault {
                assert!((1..=4).contains(&to) && to != last, "{last} to {to}");
                last = to;
            }
            if let ClusterFault::FreezeWorker(_) = step.fault {
                assert!((3000..=30_000).contains(&step.lasts.as_millis()));
            }
        }
        assert!(last > 0);
    }
}
