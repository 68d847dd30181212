//! The rules of the queue, and the driver with sessions that record their calls.

use super::*;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::sync::mpsc::sync_channel;
use std::time::Duration;

const LIMITS: BatchLimits = BatchLimits { capacity: 8, break_even: 3, wait: Duration::from_millis(5) };

fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

fn build_queue(waiting: usize, announced: usize) -> BatchQueue<usize> {
    let mut queue = BatchQueue::new(LIMITS);
    queue.announce(waiting + announced);
    (0..waiting).for_each(|input| queue.push(input, ms(0)));
    queue
}

#[test]
fn inputs_wait_only_for_announced_ones_and_go_to_the_cheaper_session() {
    use Action::*;
    let run = |count| Run(Vec::from_iter(0..count));
    for (waiting, announced, now, single, full) in [
        (0, 9, 0, Wait, Wait),
        (1, 0, 0, run(1), Wait),
        (1, 1, 0, run(1), WaitUntil(ms(5))),
        (1, 2, 4, WaitUntil(ms(5)), WaitUntil(ms(5))),
        (1, 2, 5, run(1), Wait),
        (3, 0, 0, Wait, run(3)),
        (7, 1, 4, WaitUntil(ms(5)), WaitUntil(ms(5))),
        (7, 1, 5, Wait, run(7)),
        (9, 9, 0, WaitUntil(ms(5)), run(8)),
    ] {
        let found = [1, 8].map(|capacity| build_queue(waiting, announced).step(capacity, ms(now)));
        assert_eq!(found, [single, full], "{waiting} wait and {announced} are announced at {now} ms");
    }
}

#[test]
fn every_input_runs_once_in_order_and_none_is_overdue_beside_idle_sessions() {
    for seed in 0..200 {
        let mut random = SmallRng::seed_from_u64(seed);
        let mut queue = BatchQueue::new(BatchLimits { break_even: random.random_range(1..=8), ..LIMITS });
        let mut arrivals = Vec::new();
        let mut run = Vec::new();
        let mut announced = 0;

        for now in (0..300).map(ms) {
            let more = random.random_range(0..4);
            queue.announce(more);
            announced += more;
            for _ in 0..random.random_range(0..=announced) {
                announced -= 1;
                if random.random_bool(0.1) {
                    queue.withdraw(1);
                } else {
                    queue.push(arrivals.len(), now);
                    arrivals.push(now);
                }
            }

            let mut take =
                |capacity| if let Action::Run(batch) = queue.step(capacity, now) { Some(batch) } else { None };
            while let Some(batch) = take(8).or_else(|| take(1)) {
                run.extend(batch);
            }
            assert!(
                arrivals.get(run.len()).is_none_or(|oldest| announced > 0 && now < *oldest + LIMITS.wait),
                "{seed}"
            );
        }
        assert_eq!(run, Vec::from_iter(0..run.len()), "seed {seed}");
    }
}

/// Doubles its inputs. It fails for a batch with 13, and panics for one with 14.
struct Doubler {
    capacity: usize,
    calls: Arc<Mutex<Vec<usize>>>,
}

impl BatchSession<usize, usize> for Doubler {
    fn capacity(&self) -> usize {
        self.capacity
    }

    fn run_batch(&mut self, inputs: &[usize]) -> Result<Vec<usize>, String> {
        lock(&self.calls).push(inputs.len());
        assert!(!inputs.contains(&14), "a planted panic");
        if inputs.contains(&13) { Err("out of memory".into()) } else { Ok(inputs.iter().map(|it| it * 2).collect()) }
    }
}

fn start_doublers() -> (Batcher<usize, usize>, Arc<Mutex<Vec<usize>>>) {
    let calls = Arc::new(Mutex::new(Vec::new()));
    let sessions = [1, 8].map(|capacity| Doubler { capacity, calls: calls.clone() });
    let limits = BatchLimits { wait: Duration::from_secs(3600), ..LIMITS };
    (Batcher::start(sessions.into(), limits).expect("threads start"), calls)
}

fn run_inputs(mut announcement: Announcement<usize, usize>, inputs: &[usize]) -> Vec<Result<usize, String>> {
    let submit = |input: &usize| {
        let (reply, response) = sync_channel(1);
        announcement.submit(*input, move |output| drop(reply.send(output)));
        response
    };
    let responses: Vec<_> = inputs.iter().map(submit).collect();
    drop(announcement);
    responses.into_iter().map(|response| response.recv().expect("a reply")).collect()
}

#[test]
fn threads_share_calls_and_each_gets_its_own_outputs() {
    let (batcher, calls) = start_doublers();
    // One of each thread's announced inputs never comes.
    let announcements: Vec<_> = (0..16).map(|_| batcher.announce(3)).collect();
    std::thread::scope(|scope| {
        for (thread, announcement) in announcements.into_iter().enumerate() {
            let inputs = [100 + thread, 200 + thread];
            scope.spawn(move || assert_eq!(run_inputs(announcement, &inputs), inputs.map(|input| Ok(input * 2))));
        }
    });
    assert_eq!(*lock(&calls), [8; 4]);
}

#[test]
fn failed_call_fails_all_its_inputs_and_the_next_one_runs() {
    let (batcher, _) = start_doublers();
    assert_eq!(run_inputs(batcher.announce(3), &[1, 13, 2]), vec![Err("out of memory".into()); 3]);
    assert_eq!(run_inputs(batcher.announce(1), &[14]), [Err("its session has panicked".into())]);
    assert_eq!(run_inputs(batcher.announce(1), &[4]), [Ok(8)]);
    assert_eq!(run_inputs(batcher.announce(3), &[1, 2, 3]), [Ok(2), Ok(4), Ok(6)]);
}
