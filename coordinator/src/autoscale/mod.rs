//! The autoscaler of one job: a pure state machine, `step(sample, now) -> decision`, that gets a sample each second.
//!
//! - The job's capacity is its throughput divided by the busy time of its busiest subtask. Its input rate is its throughput
//!   plus the growth of its backlog. Both are taken over a window that begins after the last deployment.
//! - It scales up at once when the input and the backlog need more than the capacity, and allows for the rows that arrive
//!   during the rescale. If that has not raised the capacity, it steps back and stays there for a while.
//! - It scales down only after the job has needed less for the whole delay, and never while it is catching up.
//! - It does not scale up if more subtasks cannot help, as with skew or a slow sink.

#[cfg(test)]
mod tests;

use ef_proto::job_config::AutoscaleOptions;
use std::collections::VecDeque;

/// After a deployment, the rates need this long to settle.
const WARM_UP_MS: u64 = 3_000;
/// The time within which a backlog should be back under its target.
const CATCH_UP_SECONDS: f64 = 45.0;
/// The job is scaled up when it needs more than this share of its capacity.
const SATURATED: f64 = 0.9;
/// A backlog may vary by the work of this time without any change of the input rate.
const JITTER_SECONDS: f64 = 0.5;
/// A scale-up has failed if it has brought less than this share of the expected gain in capacity.
const EFFECTIVE: f64 = 0.2;
/// How long the parallelism stays limited after a scale-up has failed.
const CEILING_MS: u64 = 30 * 60_000;
/// How long a scale-up waits for more workers, before it takes the slots that are free.
const SLOTS_MS: u64 = 30_000;
/// How long a rescale may take to begin, before it counts as refused.
const REQUEST_MS: u64 = 30_000;

/// One measurement of a running job.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct LoadSample {
    pub parallelism: u32,
    /// The highest parallelism that the free slots allow.
    pub fits: u32,
    /// The highest parallelism that can help, given the key groups and the partitions of the input.
    pub useful: u32,
    pub rows_per_second: f64,
    /// The share of its time that the busiest subtask is busy.
    pub busy: f64,
    pub backlog: SourceBacklog,
    /// Why more subtasks would not raise the throughput.
    pub obstacle: Option<String>,
}

/// The input that waits in a job's sources. Sources that cannot know it add nothing.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct SourceBacklog {
    /// The backlog of the sources that count rows.
    pub rows: f64,
    /// The backlog of the sources that know only its size, such as files.
    pub bytes: f64,
    /// The rows in `bytes`, estimated from the size of those read so far.
    pub rows_in_bytes: f64,
}

/// What the autoscaler wants for a job, and why.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScalingAdvice {
    pub parallelism: u32,
    pub reason: String,
}

/// The averages of one window.
struct WindowLoad {
    input: f64,
    capacity: f64,
    busy: f64,
    backlog_rows: f64,
    lag_seconds: f64,
}

#[derive(Clone, Debug, Default)]
pub struct Autoscaler {
    samples: VecDeque<(u64, LoadSample)>,
    /// Since when the job has been running unchanged.
    running_ms: Option<u64>,
    /// When the last rescale was requested, and the parallelism before it, until the job runs with another one.
    requested: Option<(u64, u32)>,
    /// How long the last rescale has taken.
    cost_ms: u64,
    /// The parallelism and the capacity before the last scale-up, until its effect has been measured.
    before: Option<(u32, f64)>,
    /// A limit of the parallelism, and when it ends.
    ceiling: Option<(u32, u64)>,
    /// Since when the job has needed less than it has, and the most that it has needed since.
    surplus: Option<(u64, u32)>,
    short_of_slots_ms: Option<u64>,
    advice: Option<ScalingAdvice>,
}

impl Autoscaler {
    /// The latest conclusion. None while the parallelism is right, or not known to be wrong.
    pub fn latest_advice(&self) -> Option<&ScalingAdvice> {
        self.advice.as_ref()
    }

    /// Takes a sample, or None while the job is not running or is being changed. Returns the rescale to request.
    pub fn step(&mut self, options: &AutoscaleOptions, sample: Option<LoadSample>, now: u64) -> Option<ScalingAdvice> {
        let is_changed =
            |sample: &LoadSample| self.samples.back().is_some_and(|(_, it)| it.parallelism != sample.parallelism);
        let Some(sample) = sample.filter(|sample| !is_changed(sample)) else {
            (self.running_ms, self.surplus) = (None, None);
            self.samples.clear();
            return None;
        };

        if let Some((at_ms, from)) = self.requested {
            match sample.parallelism != from {
                true => (self.cost_ms, self.advice) = (now - at_ms, None),
                false if now < at_ms + REQUEST_MS => return None,
                false => self.before = None,
            }
            self.requested = None;
        }

        if now < *self.running_ms.get_or_insert(now) + WARM_UP_MS {
            return None;
        }

        self.samples.push_back((now, sample.clone()));
        while self.samples.get(1).is_some_and(|(at_ms, _)| at_ms + options.window_ms <= now) {
            self.samples.pop_front();
        }

        if self.samples[0].0 + options.window_ms > now {
            return None;
        }

        self.advice = self.advise(options, &sample, now);
        self.act(options, &sample, now)
    }

    fn window(&self) -> WindowLoad {
        let (from_ms, first) = &self.samples[0];
        let (to_ms, last) = &self.samples[self.samples.len() - 1];
        let mean = |of: fn(&LoadSample) -> f64| {
            self.samples.iter().map(|(_, it)| of(it)).sum::<f64>() / self.samples.len() as f64
        };
        let read = mean(|sample| sample.rows_per_second);
        let busy = mean(|sample| sample.busy).clamp(0.001, 1.0);

        let backlog_rows = self.estimate_backlog_rows(last);
        let growth_rows = backlog_rows - self.estimate_backlog_rows(first);
        let input = (read + growth_rows * 1000.0 / (to_ms - from_ms) as f64).max(0.0);
        let lag_seconds = backlog_rows / input.max(read).max(1.0);
        WindowLoad { input, capacity: read / busy, busy, backlog_rows, lag_seconds }
    }

    /// Converts the bytes of every sample with the newest size of a row. Otherwise a better estimate of that size would
    /// look like input, in proportion to the whole backlog.
    fn estimate_backlog_rows(&self, sample: &LoadSample) -> f64 {
        let newest = self.samples.iter().map(|(_, it)| &it.backlog).rfind(|backlog| backlog.bytes > 0.0);
        let rows_per_byte = newest.map_or(0.0, |backlog| backlog.rows_in_bytes / backlog.bytes);
        sample.backlog.rows + sample.backlog.bytes * rows_per_byte
    }

    /// Whether the input rate has risen within the window, whose average then understates it.
    fn is_rising(&self) -> bool {
        let is_saturated = |(_, sample): &(u64, LoadSample)| sample.busy >= SATURATED;
        self.samples.back().is_some_and(is_saturated) && self.samples[0].1.busy < SATURATED * self.window().busy
    }

    /// Whether a job that had spare capacity has begun to fall behind late in the window. The backlog shows this at once,
    /// whereas the busy time is a moving average, and takes seconds to reach saturation.
    fn has_sudden_backlog(&self, load: &WindowLoad) -> bool {
        let (_, first) = &self.samples[0];
        let (_, middle) = &self.samples[self.samples.len() / 2];
        let first_rows = self.estimate_backlog_rows(first);
        let growth_rows = load.backlog_rows - first_rows;
        let early_growth_rows = self.estimate_backlog_rows(middle) - first_rows;

        first.busy < SATURATED && growth_rows > load.capacity * JITTER_SECONDS && early_growth_rows < growth_rows / 4.0
    }

    fn advise(&mut self, options: &AutoscaleOptions, sample: &LoadSample, now: u64) -> Option<ScalingAdvice> {
        let load = self.window();
        let current = sample.parallelism;
        let advice = |parallelism, reason| Some(ScalingAdvice { parallelism, reason });
        let least = options.min_parallelism.min(sample.useful.max(current));
        let most = options.max_parallelism;
        if !(least..=most).contains(&current) {
            return advice(current.clamp(least, most), format!("its parallelism must be from {least} to {most}"));
        }

        if let Some((from, capacity)) = self.before.take()
            && load.busy >= SATURATED
            && load.capacity / capacity - 1.0 < EFFECTIVE * (f64::from(current) / f64::from(from) - 1.0)
        {
            self.ceiling = Some((from, now + CEILING_MS));
            let rates = format!("{:.0} rows/s, after {capacity:.0} with {from}", load.capacity);
            return advice(from, format!("{current} subtasks have not helped: they process {rates}"));
        }

        let target_seconds = options.target_lag_ms as f64 / 1000.0;
        let excess_rows = (load.backlog_rows - load.input * target_seconds / 2.0).max(0.0);
        let catch_up = if load.lag_seconds > target_seconds { excess_rows / CATCH_UP_SECONDS } else { 0.0 };
        let subtasks =
            |rows_per_second: f64| (f64::from(current) * rows_per_second / load.capacity.max(1e-9)).ceil() as u32;
        let facts = format!(
            "its input is {:.0} rows/s, its capacity {:.0} rows/s, and its lag {:.0} s",
            load.input, load.capacity, load.lag_seconds
        );
        let is_behind = load.lag_seconds > target_seconds && self.is_obstructed();

        if load.input + catch_up <= SATURATED * load.capacity && !is_behind || load.input + catch_up == 0.0 {
            let needed = subtasks(load.input / options.target_utilization).max(least);
            let has_surplus = needed < current && load.lag_seconds <= target_seconds / 2.0;
            let (since_ms, most_needed) = self.surplus.unwrap_or((now, needed));
            self.surplus = has_surplus.then_some((since_ms, most_needed.max(needed)));
            let due = self.surplus.filter(|(since_ms, _)| now >= since_ms + options.scale_down_delay_ms);
            return due.and_then(|(_, needed)| advice(needed, facts));
        }

        self.surplus = None;
        if self.is_rising() || self.has_sudden_backlog(&load) {
            return None;
        }

        let ceiling = self.ceiling.filter(|(_, until_ms)| now < *until_ms).map_or(u32::MAX, |(limit, _)| limit);
        let obstacle = match &sample.obstacle {
            Some(obstacle) if self.is_obstructed() => obstacle.clone(),
            // Most samples of the window have a reason not to scale, but not the last one.
            _ if self.is_obstructed() => return self.advice.take(),
            _ if current >= most => format!("'autoscale.max-parallelism' is {most}"),
            _ if current >= sample.useful => {
                format!("its partitions or key groups can occupy only {} subtasks", sample.useful)
            }
            _ if current >= ceiling => "more subtasks have not helped when they were last tried".into(),
            _ => {
                let during_rescale = load.input * self.cost_ms as f64 / 1000.0;
                let rate = load.input + (excess_rows + during_rescale) / CATCH_UP_SECONDS;
                let needed = subtasks(rate.max(load.input / options.target_utilization)).max(current + 1);
                return advice(needed.min(most).min(sample.useful).min(ceiling), facts);
            }
        };
        advice(current, obstacle)
    }

    fn is_obstructed(&self) -> bool {
        2 * self.samples.iter().filter(|(_, sample)| sample.obstacle.is_some()).count() > self.samples.len()
    }

    fn act(&mut self, options: &AutoscaleOptions, sample: &LoadSample, now: u64) -> Option<ScalingAdvice> {
        let short_since_ms = self.short_of_slots_ms.take().unwrap_or(now);
        let mut decision = self.advice.clone().filter(|_| options.acts)?;
        if decision.parallelism > sample.fits {
            self.short_of_slots_ms = Some(short_since_ms);
            decision.parallelism = if now < short_since_ms + SLOTS_MS { sample.parallelism } else { sample.fits };
        }
        if decision.parallelism == sample.parallelism {
            return None;
        }

        let load = self.window();
        // The capacity of a job that is not saturated is only an estimate, and cannot be compared.
        let is_measured = decision.parallelism > sample.parallelism && load.busy >= SATURATED;
        self.before = is_measured.then_some((sample.parallelism, load.capacity));
        (self.requested, self.short_of_slots_ms) = (Some((now, sample.parallelism)), None);
        Some(decision)
    }
}
