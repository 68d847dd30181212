//! Decides when a learner publishes a version: after an interval, after its loss has changed, or after its inputs have
//! drifted from the last version's profile. After a change it first learns `min_rows` more rows, so that the version
//! reflects the new data. A classifier publishes nothing until it has learned rows of two classes.

use super::detect::AdwinDetector;
use super::validation::ValidationRows;
use ef_columns::expr::functions::metrics::psi;
use ef_proto::keys::hash_u64;
use ef_proto::plan::PublishPolicy;
use ef_proto::wire::generated::control::{ComparedAlgorithm, FeatureProfile};
use ef_registry::changes::GateVerdict;
use ef_registry::profile;

/// The number of training rows that are sampled to describe a new model version's input distribution (its feature profile).
const SAMPLE_ROWS: u64 = 2048;

/// Input drift is measured over this many rows; with fewer, sampling noise would inflate the population stability index (PSI).
const DRIFT_ROWS: f64 = 1000.0;
/// The conventional PSI (population stability index) threshold for significant drift.
const DRIFT_PSI: f64 = 0.25;
const BINS_MAX: usize = 10;

/// The state that decides when a learner publishes its next model version: elapsed time, loss and input drift.
#[derive(Clone, PartialEq, prost::Message)]
pub struct PublishTrigger {
    /// The number of all rows learned. The next field, `fresh`, counts only those since the last model version or the
    /// last detected change in the data, whichever is later.
    #[prost(uint64, tag = "1")]
    pub rows: u64,
    #[prost(uint64, tag = "2")]
    fresh: u64,
    /// When the last model version was created; 0 if there is none.
    #[prost(int64, tag = "3")]
    made_ms: i64,
    /// The summed loss of the predictions since the last model version.
    #[prost(double, tag = "4")]
    loss_sum: f64,
    #[prost(uint64, tag = "5")]
    losses: u64,
    #[prost(message, required, tag = "6")]
    adwin: AdwinDetector,
    /// Describes the change in loss or inputs detected since the last model version; empty if there is none.
    #[prost(string, tag = "7")]
    change: String,
    #[prost(double, repeated, tag = "8")]
    sample: Vec<f64>,
    /// The distribution of each input at the last model version, against which drift is measured.
    #[prost(message, repeated, tag = "9")]
    profile: Vec<FeatureProfile>,
    /// The number of recent rows in each histogram bin of each input, for measuring drift.
    #[prost(double, repeated, tag = "10")]
    binned: Vec<f64>,
    #[prost(double, tag = "11")]
    binned_rows: f64,
    /// The class of all rows that a classifier has learned, until it learns a row of another class.
    #[prost(double, optional, tag = "12")]
    sole_class: Option<f64>,
    /// When the first version of these rows was created; 0 if there is none, or if an earlier release created it.
    #[prost(int64, tag = "13")]
    first_made_ms: i64,
}

/// The training statistics that are published with a model version.
#[derive(Default)]
pub struct VersionStatistics {
    pub profile: Vec<FeatureProfile>,
    pub rows: u64,
    pub loss: Option<f64>,
    /// The number of sites of a federated model.
    pub sites: Option<usize>,
    /// These four are described at the message `ModelVersion`.
    pub window_end_ms: i64,
    pub parameters: Vec<f64>,
    pub compared: Vec<ComparedAlgorithm>,
    pub constant: Vec<f64>,
    /// For the promotion gate: the rows of a central learner, or the verdict of a federated one. With neither, it passes.
    pub validation: Option<ValidationRows>,
    pub verdict: Option<GateVerdict>,
}

impl PublishTrigger {
    /// Records the class of the row that a classifier passes to [`PublishTrigger::record_learned_row`] next.
    #[inline]
    pub fn record_class(&mut self, class: f64) {
        self.sole_class = Some(class).filter(|class| self.rows == 0 || self.sole_class == Some(*class));
    }

    /// Whether all rows that a classifier has learned have the same class, which it would then always predict.
    pub fn knows_one_class(&self) -> bool {
        self.sole_class.is_some()
    }

    /// The number of rows still to learn before the first model version. None once a version has been created.
    pub fn rows_until_first_version(&self, publish: &PublishPolicy) -> Option<u64> {
        (self.made_ms == 0).then(|| publish.min_rows.saturating_sub(self.fresh))
    }

    /// Records a learned row. `loss` is that of the prediction before learning it.
    #[inline]
    pub fn record_learned_row(&mut self, publish: &PublishPolicy, row: &[f64], loss: Option<f64>) {
        (self.rows, self.fresh) = (self.rows + 1, self.fresh + 1);
        // Reservoir sampling, with a hash instead of a random number so that a replay samples the same rows.
        if self.fresh <= SAMPLE_ROWS {
            self.sample.extend_from_slice(row);
        } else if let place @ ..SAMPLE_ROWS = hash_u64(self.rows) % self.fresh {
            self.sample[place as usize * row.len()..][..row.len()].copy_from_slice(row);
        }

        if let Some(loss) = loss.filter(|loss| loss.is_finite()) {
            (self.loss_sum, self.losses) = (self.loss_sum + loss, self.losses + 1);
            if publish.on_loss && self.adwin.update(loss, AdwinDetector::DELTA) {
                self.note("its loss has changed".into());
            }
        }

        if publish.on_drift && !self.profile.is_empty() && self.change.is_empty() {
            self.measure_drift(row);
        }
    }

    fn measure_drift(&mut self, row: &[f64]) {
        self.binned.resize(row.len() * BINS_MAX, 0.0);
        for ((bins, feature), value) in self.binned.as_chunks_mut::<BINS_MAX>().0.iter_mut().zip(&self.profile).zip(row)
        {
            // A profile leaves out missing values.
            bins[profile::bin(feature, *value)] += f64::from(!value.is_nan());
        }

        self.binned_rows += 1.0;
        if self.binned_rows < DRIFT_ROWS {
            return;
        }

        let mut inputs = self.binned.as_chunks::<BINS_MAX>().0.iter().zip(&self.profile);
        if let Some((_, feature)) = inputs.find(|(bins, feature)| psi(*bins, &feature.shares) > Some(DRIFT_PSI)) {
            self.note(format!("`{}` has drifted", feature.name));
        }

        self.binned.clear();
        self.binned_rows = 0.0;
    }

    fn note(&mut self, change: String) {
        if self.change.is_empty() && self.made_ms != 0 {
            // Restart the row count: the next model version must be based on rows after the detected change in the data.
            (self.change, self.fresh) = (change, 0);
            self.sample.clear();
        }
    }

    /// Returns the reason to publish a model version now, if any.
    pub fn find_due_reason(&self, publish: &PublishPolicy, now_ms: i64) -> Option<&str> {
        let has_passed = publish.interval_ms > 0 && now_ms >= self.made_ms.saturating_add_unsigned(publish.interval_ms);
        match self.change.as_str() {
            _ if self.fresh < publish.min_rows || self.knows_one_class() => None,
            _ if self.made_ms == 0 => Some("its first rows"),
            "" => has_passed.then_some("its interval has passed"),
            change => Some(change),
        }
    }

    /// The time of the first known version. The `rows` of older versions count the rows of another run.
    pub fn find_first_version_ms(&self) -> Option<i64> {
        [self.first_made_ms, self.made_ms].into_iter().find(|time_ms| *time_ms != 0)
    }

    /// Whether a version that was held back should be followed by another, whatever the interval: once the rows have doubled.
    pub fn is_retry_due(&self, publish: &PublishPolicy) -> bool {
        self.fresh >= publish.min_rows.max(self.rows / 2)
    }

    /// Whether the model has learned anything since the last published version, and can be published.
    pub fn has_unpublished_learning(&self) -> bool {
        (self.fresh > 0 || !self.change.is_empty()) && !self.knows_one_class()
    }

    /// Records that a model version is created now and returns its statistics. `names` are the input names.
    pub fn record_new_version(&mut self, names: &[&str], now_ms: i64) -> VersionStatistics {
        let values = |input: usize| self.sample.iter().skip(input).step_by(names.len()).copied().collect();
        let profile: Vec<_> = names.iter().enumerate().map(|(input, name)| profile::of(name, values(input))).collect();
        let loss = (self.losses > 0).then(|| self.loss_sum / self.losses as f64);
        let rows = self.rows;
        let adwin = std::mem::take(&mut self.adwin);

        *self = PublishTrigger {
            rows,
            adwin,
            made_ms: now_ms.max(1),
            first_made_ms: self.find_first_version_ms().unwrap_or(now_ms),
            profile: profile.clone(),
            ..PublishTrigger::default()
        };
        VersionStatistics { profile, rows, loss, ..VersionStatistics::default() }
    }

    pub fn heap_bytes(&self) -> usize {
        8 * (self.sample.capacity() + self.binned.capacity()) + 200 * self.profile.len() + self.adwin.heap_bytes()
    }
}
