//! The order and timing of faults, as a pure function of the seed.

use crate::proxy::Direction;
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use rand::{Rng, SeedableRng};
use std::fmt;
use std::ops::RangeInclusive;
use std::time::Duration;

/// The kinds of fault that a schedule can contain.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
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
    /// Only for jobs that use Kafka, like `FreezeBroker`.
    KillBroker,
    FreezeBroker,
    /// Only with TLS.
    ReplaceRoot,
}

impl Kind {
    pub const BROKER: [Kind; 2] = [Kind::KillBroker, Kind::FreezeBroker];

    /// The fault kinds that apply to any cluster.
    pub const ALL: [Kind; 11] = [
        Kind::KillWorker,
        Kind::KillCoordinator,
        Kind::FreezeWorker,
        Kind::FreezeCoordinator,
        Kind::CutData,
        Kind::CutControl,
        Kind::StoreDown,
        Kind::DiskFull,
        Kind::Rescale,
        Kind::Upgrade,
        Kind::Drain,
    ];
}

/// How a link is cut.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cut {
    /// Existing and new connections are reset.
    Reset,
    /// Nothing gets through, and neither end is notified.
    Silent,
    /// Nothing gets through in one direction.
    HalfOpen(Direction),
}

/// A fault to inject into a cluster. Workers are identified by index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// kill -9, and a restart after the fault's duration.
    KillWorker(usize),
    KillCoordinator,
    /// SIGSTOP for the fault's duration. Longer than the heartbeat timeout, it makes the worker a zombie.
    FreezeWorker(usize),
    FreezeCoordinator,
    /// Cuts the connections from the other workers to this worker.
    CutData(usize, Cut),
    /// Cuts the connection between this worker and the coordinator.
    CutControl(usize, Cut),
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

/// A component that only one fault may affect at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    Coordinator,
    Worker(usize),
    Store,
    Job,
    Broker,
    Root,
}

impl Fault {
    pub fn targets(&self) -> Vec<Target> {
        match self {
            Fault::KillWorker(n)
            | Fault::FreezeWorker(n)
            | Fault::CutData(n, _)
            | Fault::CutControl(n, _)
            | Fault::DiskFull(n)
            | Fault::Drain(n) => vec![Target::Worker(*n)],
            Fault::KillCoordinator | Fault::FreezeCoordinator => vec![Target::Coordinator],
            Fault::StoreDown => vec![Target::Store],
            Fault::Rescale(_) => vec![Target::Job],
            Fault::KillBroker | Fault::FreezeBroker => vec![Target::Broker],
            Fault::ReplaceRoot => vec![Target::Root],
            // Keep the coordinator up: a submission whose response is lost looks the same as one that failed.
            Fault::Upgrade(_) => vec![Target::Job, Target::Coordinator],
        }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let worker = |n: &usize| n + 1;
        match self {
            Fault::KillWorker(n) => write!(f, "kill -9 worker {}", worker(n)),
            Fault::KillCoordinator => write!(f, "kill -9 coordinator"),
            Fault::FreezeWorker(n) => write!(f, "SIGSTOP worker {}", worker(n)),
            Fault::FreezeCoordinator => write!(f, "SIGSTOP coordinator"),
            Fault::CutData(n, cut) => write!(f, "cut the others from worker {} ({cut:?})", worker(n)),
            Fault::CutControl(n, cut) => write!(f, "cut worker {} from the coordinator ({cut:?})", worker(n)),
            Fault::StoreDown => write!(f, "store down"),
            Fault::DiskFull(n) => write!(f, "disk full at worker {}", worker(n)),
            Fault::Rescale(to) => write!(f, "rescale to {to}"),
            Fault::Upgrade(to) => write!(f, "savepoint, stop, submit again at {to}"),
            Fault::Drain(n) => write!(f, "drain worker {}", worker(n)),
            Fault::KillBroker => write!(f, "kill -9 broker"),
            Fault::FreezeBroker => write!(f, "SIGSTOP broker"),
            Fault::ReplaceRoot => write!(f, "replace the root"),
        }
    }
}

/// One entry of a schedule: `fault` begins `pause` after the previous fault began, or once its targets are free, and
/// ends after `lasts`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Step {
    pub pause: Duration,
    pub fault: Fault,
    pub lasts: Duration,
}

#[derive(Clone, Debug)]
pub struct Menu {
    pub workers: usize,
    pub kinds: Vec<Kind>,
    pub parallelism: RangeInclusive<u32>,
    /// How long a worker stays frozen.
    pub freeze_ms: RangeInclusive<u64>,
    pub pause_ms: RangeInclusive<u64>,
}

/// Draws `count` faults in rounds that contain each kind once, so that even a short schedule covers all kinds.
pub fn schedule(seed: u64, count: usize, menu: &Menu) -> Vec<Step> {
    assert!(!menu.kinds.is_empty(), "nothing to draw from");
    let mut rng = SmallRng::seed_from_u64(seed);
    let mut round: Vec<Kind> = Vec::new();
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

fn draw(kind: Kind, menu: &Menu, parallelism: &mut u32, rng: &mut SmallRng) -> Step {
    // Without workers, no worker faults are drawn and this index is unused.
    let worker = rng.random_range(0..menu.workers.max(1));
    let cut = match rng.random_range(0..4) {
        0 => Cut::Reset,
        1 => Cut::Silent,
        2 => Cut::HalfOpen(Direction::ToServer),
        _ => Cut::HalfOpen(Direction::ToClient),
    };
    // Rescaling to the current parallelism would change nothing.
    let mut other = rng.random_range(menu.parallelism.clone());
    if other == *parallelism {
        other = if other == *menu.parallelism.end() { *menu.parallelism.start() } else { other + 1 };
    }
    let (fault, lasts) = match kind {
        Kind::KillWorker => (Fault::KillWorker(worker), 200..=3000),
        Kind::KillCoordinator => (Fault::KillCoordinator, 100..=2000),
        Kind::FreezeWorker => (Fault::FreezeWorker(worker), menu.freeze_ms.clone()),
        Kind::FreezeCoordinator => (Fault::FreezeCoordinator, 500..=4000),
        Kind::CutData => (Fault::CutData(worker, cut), 500..=5000),
        Kind::CutControl => (Fault::CutControl(worker, cut), 500..=5000),
        Kind::StoreDown => (Fault::StoreDown, 500..=4000),
        Kind::DiskFull => (Fault::DiskFull(worker), 500..=3000),
        Kind::Rescale => (Fault::Rescale(other), 0..=0),
        Kind::Upgrade => (Fault::Upgrade(other), 0..=0),
        Kind::Drain => (Fault::Drain(worker), 500..=3000),
        Kind::KillBroker => (Fault::KillBroker, 200..=3000),
        Kind::FreezeBroker => (Fault::FreezeBroker, 500..=6000),
        Kind::ReplaceRoot => (Fault::ReplaceRoot, 0..=0),
    };
    if matches!(kind, Kind::Rescale | Kind::Upgrade) {
        *parallelism = other;
    }
    let pause = Duration::from_millis(rng.random_range(menu.pause_ms.clone()));
    Step { pause, fault, lasts: Duration::from_millis(rng.random_range(lasts)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn menu() -> Menu {
        Menu {
            workers: 3,
            kinds: Kind::ALL.to_vec(),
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
            let steps = schedule(seed, Kind::ALL.len(), &menu());
            let count = |is_it: fn(&Fault) -> bool| steps.iter().filter(|step| is_it(&step.fault)).count();
            assert_eq!(count(|f| matches!(f, Fault::KillWorker(_))), 1);
            assert_eq!(count(|f| matches!(f, Fault::KillCoordinator | Fault::FreezeCoordinator)), 2);
            assert_eq!(count(|f| matches!(f, Fault::CutData(..) | Fault::CutControl(..))), 2);
            assert_eq!(count(|f| matches!(f, Fault::Upgrade(_) | Fault::Rescale(_) | Fault::StoreDown)), 3);
        }
    }

    #[test]
    fn parallelism_always_changes_and_stays_in_its_range() {
        let mut last = 0;
        for step in schedule(5, 500, &menu()) {
            if let Fault::Rescale(to) | Fault::Upgrade(to) = step.fault {
                assert!((1..=4).contains(&to) && to != last, "{last} to {to}");
                last = to;
            }
            if let Fault::FreezeWorker(_) = step.fault {
                assert!((3000..=30_000).contains(&step.lasts.as_millis()));
            }
        }
        assert!(last > 0);
    }
}
