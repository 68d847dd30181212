//! The autoscaler against a model of a job: a queue, subtasks with a capacity, noise, and rescales that pause it.

use super::*;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

const OPTIONS: AutoscaleOptions = AutoscaleOptions {
    acts: true,
    min_parallelism: 1,
    max_parallelism: 64,
    target_lag_ms: 30_000,
    target_utilization: 0.7,
    window_ms: 15_000,
    scale_down_delay_ms: 600_000,
};

struct Job {
    options: AutoscaleOptions,
    scaler: Autoscaler,
    random: SmallRng,
    parallelism: u32,
    /// The rows per second that this many subtasks can process.
    capacity: fn(u32) -> f64,
    template: LoadSample,
    backlog: f64,
    second: u64,
    paused_until: u64,
    rescales: Vec<u32>,
}

impl Job {
    fn new(seed: u64, parallelism: u32) -> Job {
        Job {
            options: OPTIONS,
            scaler: Autoscaler::default(),
            random: SmallRng::seed_from_u64(seed),
            parallelism,
            capacity: |subtasks| 1000.0 * f64::from(subtasks).powf(0.95),
            template: LoadSample { fits: 100, useful: 128, ..LoadSample::default() },
            backlog: 0.0,
            second: 0,
            paused_until: 0,
            rescales: Vec::new(),
        }
    }

    /// Runs the job with this input rate, and returns the parallelism after each rescale.
    fn run(&mut self, seconds: u64, input: f64) -> Vec<u32> {
        for _ in 0..seconds {
            self.second += 1;
            self.backlog += input * self.random.random_range(0.9..1.1);
            let sample = (self.second >= self.paused_until).then(|| {
                let capacity = (self.capacity)(self.parallelism) * self.random.random_range(0.95..1.05);
                let read = self.backlog.min(capacity);
                self.backlog -= read;
                LoadSample {
                    parallelism: self.parallelism,
                    rows_per_second: read,
                    busy: read / capacity,
                    backlog: SourceBacklog { rows: self.backlog, ..SourceBacklog::default() },
                    ..self.template.clone()
                }
            });
            if let Some(decision) = self.scaler.step(&self.options, sample, self.second * 1000) {
                (self.parallelism, self.paused_until) =
                    (decision.parallelism, self.second + self.random.random_range(2..6));
                self.rescales.push(decision.parallelism);
            }
        }
        std::mem::take(&mut self.rescales)
    }

    fn reason(&self) -> &str {
        self.scaler.latest_advice().map_or("", |advice| &advice.reason)
    }
}

#[test]
fn eightfold_load_is_caught_up_in_two_minutes_and_released_later() {
    let seeds: u64 = if std::env::var_os("EDGEFLOW_LONG").is_some() { 500 } else { 125 };
    for seed in 0..seeds {
        let mut job = Job::new(seed, 1 + seed as u32 % 4);
        let base = (job.capacity)(job.parallelism) * job.random.random_range(0.55..0.75);
        assert_eq!(job.run(100 + seed % 15, base), [0; 0], "seed {seed}");
        let mut up = job.run(120, 8.0 * base);
        assert!(job.backlog / (8.0 * base) < 30.0, "seed {seed}: a backlog of {} after {up:?}", job.backlog);
        up.extend(job.run(400, 8.0 * base));
        assert!((1..=3).contains(&up.len()) && up.is_sorted(), "seed {seed}: {up:?}");
        job.run(3600, 8.0 * base);
        assert_eq!(job.run(3600, 8.0 * base), [0; 0], "seed {seed}: a steady load");
        let down = job.run(3600, base);
        assert!(down.len() <= 3 && job.parallelism <= 2 + seed as u32 % 4, "seed {seed}: {down:?}");
    }
}

#[test]
fn sudden_load_is_measured_before_the_first_rescale() {
    let mut scaler = Autoscaler::default();
    let mut sample = LoadSample { parallelism: 1, fits: 100, useful: 128, busy: 0.6, ..LoadSample::default() };

    // A subtask reads 200 rows/s, and the input rises from 120 to 960. The rates are moving averages, as in the leader.
    let decision = (0..60).find_map(|second| {
        if second >= 30 {
            sample.busy += (1.0 - sample.busy) / 3.0;
            sample.backlog.rows += 760.0;
        }
        sample.rows_per_second = 200.0 * sample.busy;
        scaler.step(&OPTIONS, Some(sample.clone()), second * 1000)
    });

    assert_eq!(decision.map(|advice| advice.parallelism), Some(7));
}

#[test]
fn better_estimate_of_the_row_size_is_not_taken_for_input() {
    let options = AutoscaleOptions { target_lag_ms: 86_400_000, ..OPTIONS };

    // A subtask reads 3,000 rows/s of 8 bytes each. Its count of bytes is a megabyte ahead of its count of rows.
    for (input, is_scaled_up) in [(500.0, false), (6000.0, true)] {
        let mut scaler = Autoscaler::default();
        let decision = (1..600).find_map(|second| {
            let read_rows = 3000.0 * f64::from(second);
            let read_bytes = 8.0 * read_rows + 1e6;
            let bytes = 8.0 * (3e6 + input * f64::from(second)) - read_bytes;
            let sample = LoadSample {
                parallelism: 1,
                fits: 100,
                useful: 128,
                rows_per_second: 3000.0,
                busy: 1.0,
                backlog: SourceBacklog { rows: 0.0, bytes, rows_in_bytes: bytes * read_rows / read_bytes },
                obstacle: None,
            };
            scaler.step(&options, Some(sample), second as u64 * 1000)
        });

        assert_eq!(decision.is_some(), is_scaled_up, "{input} rows/s: {decision:?}");
    }
}

#[test]
fn short_lull_does_not_scale_down() {
    let mut job = Job::new(1, 8);
    for _ in 0..10 {
        assert_eq!([job.run(500, 100.0), job.run(60, 5000.0)].concat(), [0; 0]);
    }
    assert_eq!(job.run(1400, 0.0), [7, 1], "each step keeps the most that the job has needed during its delay");
}

#[test]
fn job_that_is_catching_up_is_not_scaled_down() {
    let mut job = Job::new(1, 4);
    (job.options.max_parallelism, job.options.scale_down_delay_ms, job.backlog) = (4, 0, 3e6);
    assert_eq!(job.run(700, 10.0), [0; 0]);
    assert!(job.reason().contains("max-parallelism"), "{}", job.reason());
    assert_eq!(job.run(300, 10.0).last(), Some(&1));
}

#[test]
fn obstacle_prevents_scaling_and_is_reported() {
    let mut job = Job::new(1, 2);
    job.template.obstacle = Some("the sink is slow".into());
    assert_eq!((job.run(600, 9000.0), job.reason()), (vec![], "the sink is slow"));
    job.template = LoadSample { obstacle: None, useful: 3, ..job.template };
    assert_eq!(job.run(600, 9000.0), [3]);
    assert!(job.reason().contains("only 3 subtasks"), "{}", job.reason());
}

#[test]
fn scale_up_that_does_not_help_is_undone_and_not_repeated_soon() {
    let mut job = Job::new(1, 2);
    job.capacity = |_| 2000.0;
    let rescales = job.run(1500, 3000.0);
    assert!(matches!(rescales[..], [up, 2] if up > 2), "{rescales:?}");
    assert!(job.reason().contains("have not helped"), "{}", job.reason());
}

#[test]
fn scale_up_waits_for_workers_and_then_takes_what_is_free() {
    let mut job = Job::new(1, 1);
    job.template.fits = 2;
    assert_eq!(job.run(40, 4000.0), [0; 0]);
    assert!(job.scaler.latest_advice().is_some_and(|advice| advice.parallelism > 4));
    assert_eq!(job.run(100, 4000.0), [2]);
}

#[test]
fn advising_changes_nothing() {
    let mut job = Job::new(1, 1);
    job.options.acts = false;
    assert_eq!(job.run(300, 4000.0), [0; 0]);
    assert!(
        job.scaler.latest_advice().is_some_and(|advice| advice.parallelism > 4 && advice.reason.contains("its lag"))
    );
}
