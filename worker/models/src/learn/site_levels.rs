//! Finds the sites whose values are far from those of most sites, for example because they use other units.
//!
//! Sites are compared class by class, because a site with many failures may well have other values than one without any.

use super::guard::{GuardSettings, LabelledRow, OutlierGuard, Screening};
use super::is_flag;
use std::collections::BTreeMap;

/// A class with fewer rows at a site is not compared.
const CLASS_ROWS_MIN: f64 = 16.0;

/// A site's mean is far if it is outside the range of the usual means by this many standard deviations plus this many of those
/// ranges, and by this fraction of their magnitude.
const DEVIATIONS: f64 = 5.0;
const RANGES: f64 = 2.0;
const RELATIVE_DISTANCE: f64 = 0.25;

/// A site also stands out if its values are spread this many times as widely.
const SPREAD_RATIO: f64 = 20.0;

/// The levels at a central learner follow about this many of a site's rows, so that a corrected site is soon learned again.
const RECENT_ROWS: f64 = 256.0;

/// A central learner compares a site after this many of its rows, or after one for each site if there are more.
const COMPARISON_ROWS: u64 = 32;

/// The most numbers that a central learner keeps for its sites. Further sites count as one.
const VALUES_MAX: usize = 1 << 20;
const FURTHER_SITES: &str = "(further sites)";

/// The mean and variance of the values that one column has in one class.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct Level {
    #[prost(double, required, tag = "1")]
    rows: f64,
    #[prost(double, required, tag = "2")]
    mean: f64,
    #[prost(double, required, tag = "3")]
    variance: f64,
}

/// The levels of a site's rows, class by class and column by column.
#[derive(Clone, PartialEq, prost::Message)]
pub struct SiteLevels {
    #[prost(message, repeated, tag = "1")]
    levels: Vec<Level>,
    #[prost(uint32, tag = "2")]
    columns: u32,
}

impl SiteLevels {
    /// Adds a row. After `rows_max` rows, old ones fade.
    pub fn add_row(&mut self, settings: &GuardSettings, row: LabelledRow, rows_max: f64) {
        let columns = settings.columns_of(row).count();
        let first = settings.class_of(row) * columns;
        self.columns = columns as u32;
        self.levels.resize(self.levels.len().max(first + columns), Level::default());

        let pairs = self.levels[first..].iter_mut().zip(settings.columns_of(row));
        for (level, value) in pairs.filter(|(_, value)| !value.is_nan()) {
            let deviation = value - level.mean;
            level.rows = (level.rows + 1.0).min(rows_max);
            level.mean += deviation / level.rows;
            level.variance += (deviation * (value - level.mean) - level.variance) / level.rows;
        }
    }

    /// Removes the levels that are not compared, because they would reveal their few rows.
    pub fn remove_rare_classes(&mut self) {
        self.levels.iter_mut().filter(|level| level.rows < CLASS_ROWS_MIN).for_each(|level| *level = Level::default());
    }

    pub fn heap_bytes(&self) -> usize {
        size_of::<Level>() * self.levels.capacity()
    }
}

/// Returns the outlying sites, each with a column in which it stands out. If they are not a minority, the fleet is just diverse.
pub fn find_outlying_sites(sites: &[(&str, &SiteLevels)]) -> BTreeMap<String, u32> {
    let mut outlying = BTreeMap::new();
    let Some((_, longest)) = sites.iter().max_by_key(|(_, site)| site.levels.len()) else { return outlying };

    for position in 0..longest.levels.len() {
        let levels = sites.iter().filter_map(|(name, site)| Some((*name, *site.levels.get(position)?)));
        let levels = levels.filter(|(_, level)| level.rows >= CLASS_ROWS_MIN);

        for name in find_outlying_levels(levels.collect()) {
            outlying.entry(name.into()).or_insert(position as u32 % longest.columns.max(1));
        }
    }

    if 2 * outlying.len() >= sites.len() {
        outlying.clear();
    }
    outlying
}

/// The majority that is nearest to the median is usual. The others join it in order of their distance, unless they are far.
fn find_outlying_levels(mut sites: Vec<(&str, Level)>) -> Vec<&str> {
    let mut outlying = Vec::new();

    // Flags and categories have no units.
    if sites.len() < 3 || sites.iter().all(|(_, level)| is_flag(level.mean, level.variance)) {
        return outlying;
    }

    let median_mean = find_median(sites.iter().map(|(_, level)| level.mean).collect());
    let median_deviation = find_median(sites.iter().map(|(_, level)| level.variance.sqrt()).collect());
    let measure_distance =
        |level: &Level| (level.mean - median_mean).abs() + (level.variance.sqrt() - median_deviation).abs();
    sites.sort_by(|(_, one), (_, other)| measure_distance(one).total_cmp(&measure_distance(other)));

    let mut low = f64::INFINITY;
    let mut high = f64::NEG_INFINITY;
    let mut deviation: f64 = 0.0;
    for (rank, (name, level)) in sites.iter().enumerate() {
        let magnitude = low.abs().max(high.abs());
        let distance = (low - level.mean).max(level.mean - high);
        let is_far = distance > (DEVIATIONS * deviation + RANGES * (high - low)).max(RELATIVE_DISTANCE * magnitude);
        let is_spread =
            level.variance.sqrt() > (SPREAD_RATIO * (deviation + high - low)).max(RELATIVE_DISTANCE * magnitude);

        // A column that is constant within sites, such as the size of their machines, is meant to differ between them.
        if rank > sites.len() / 2 && deviation > 1e-6 * magnitude && (is_far || is_spread) {
            outlying.push(*name);
        } else {
            low = low.min(level.mean);
            high = high.max(level.mean);
            deviation = deviation.max(level.variance.sqrt());
        }
    }
    outlying
}

fn find_median(mut values: Vec<f64>) -> f64 {
    values.sort_unstable_by(f64::total_cmp);
    values[values.len() / 2]
}

/// What a central learner must do with a row of a site.
pub enum SiteScreening {
    Learn,
    /// The site has not been compared yet.
    Wait,
    /// The value in this column is an outlier.
    SkipRow(usize),
    SkipSite,
    /// The model has learned rows of a site that has turned out to be outlying, so it must start again.
    Restart,
}

#[derive(Clone, PartialEq, prost::Message)]
struct GuardedSite {
    #[prost(message, required, tag = "1")]
    guard: OutlierGuard,
    #[prost(message, required, tag = "2")]
    levels: SiteLevels,
    #[prost(uint64, tag = "3")]
    measured_rows: u64,
    #[prost(bool, tag = "4")]
    is_learned: bool,
    /// A site near the limit must not restart the model again and again.
    #[prost(bool, tag = "5")]
    has_caused_restart: bool,
}

/// The guard of a central learner that knows the site of each row.
#[derive(Clone, PartialEq, prost::Message)]
pub struct SiteGuards {
    #[prost(btree_map = "string, message", tag = "1")]
    sites: BTreeMap<String, GuardedSite>,
    /// See [`find_outlying_sites`].
    #[prost(btree_map = "string, uint32", tag = "2")]
    pub outlying: BTreeMap<String, u32>,
}

impl SiteGuards {
    pub fn screen_row(&mut self, settings: &GuardSettings, mut name: &str, row: LabelledRow) -> SiteScreening {
        if !self.sites.contains_key(name) {
            name = if self.heap_bytes() < 8 * VALUES_MAX { name } else { FURTHER_SITES };
            self.sites.entry(name.into()).or_default();
        }
        let comparison_rows = COMPARISON_ROWS.max(self.sites.len() as u64);
        let site = self.sites.get_mut(name).expect("it was just added");

        let had_ranges = site.guard.has_ranges;
        if let Screening::Skip(column) = site.guard.screen_row(settings, row, false) {
            return SiteScreening::SkipRow(column);
        }
        if had_ranges {
            site.levels.add_row(settings, row, RECENT_ROWS);
            site.measured_rows += 1;
        } else {
            site.levels = SiteLevels::default();
            site.measured_rows = 0;
        }

        let measured_rows = site.measured_rows;
        let screening = if measured_rows <= COMPARISON_ROWS {
            SiteScreening::Wait
        } else if self.outlying.contains_key(name) {
            SiteScreening::SkipSite
        } else {
            site.is_learned = true;
            SiteScreening::Learn
        };

        let is_due =
            measured_rows.checked_sub(COMPARISON_ROWS).is_some_and(|rows| rows.is_multiple_of(comparison_rows));
        if is_due && self.compare_sites() { SiteScreening::Restart } else { screening }
    }

    /// Returns whether the model must start again.
    fn compare_sites(&mut self) -> bool {
        let levels = Vec::from_iter(self.sites.iter().map(|(name, site)| (name.as_str(), &site.levels)));
        self.outlying = find_outlying_sites(&levels);

        let mut must_restart = false;
        for (name, site) in &mut self.sites {
            if site.is_learned && !site.has_caused_restart && self.outlying.contains_key(name) {
                site.has_caused_restart = true;
                must_restart = true;
            }
        }
        must_restart
    }

    pub fn heap_bytes(&self) -> usize {
        let measure =
            |site: &GuardedSite| size_of::<GuardedSite>() + site.guard.heap_bytes() + site.levels.heap_bytes();
        self.sites.iter().map(|(name, site)| name.len() + measure(site)).sum()
    }
}
