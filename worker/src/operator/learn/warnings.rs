//! Builds the warnings of `ML_LEARN` that `efctl why` shows: many training rows are skipped as outliers; a site's rows
//! are left out because its values are far from those of the other sites; or a model version is held back from
//! production because it has failed validation.

use super::rows::column_names;
use crate::learn::guard::Screening;
use ef_proto::plan::Learn;
use ef_proto::rpc::InputWarning;
use std::collections::BTreeMap;

/// A skipped row raises [`OutlierCounts::excess`] by this much, and a learned row lowers it by 1. So it grows while
/// more than about 5% of the rows are skipped.
const SKIPPED_ROW_WEIGHT: u64 = 20;
/// The warning is shown while the excess is at least this high.
const EXCESS_MIN: u64 = 100 * SKIPPED_ROW_WEIGHT;
/// Caps the excess, so that the warning ends soon after the outliers do.
const EXCESS_MAX: u64 = 120 * SKIPPED_ROW_WEIGHT;

const NAMED_SITES_MAX: usize = 8;

fn build_urgent_warning(subject: String, detail: String, remedy: &str) -> InputWarning {
    InputWarning { subject, detail, remedy: remedy.into(), is_urgent: true }
}

/// Logs a warning, for a job that ends before anyone can inspect it.
pub fn log_warning(plan: &Learn, InputWarning { subject, detail, remedy, .. }: &InputWarning) {
    tracing::warn!("model `{}`: {subject}: {detail}. {remedy}", plan.model.name);
}

/// The label comes after the last input column.
fn format_column_name(plan: &Learn, column: usize) -> String {
    column_names(plan).get(column).map_or_else(|| "the label".into(), |name| format!("`{name}`"))
}

pub fn describe_held_version(number: u32, reason: &str) -> InputWarning {
    let remedy = "Training continues. Check the labels and inputs. `efctl model promote` overrides the gate, and \
                  'publish.gate' = 'false' turns it off.";
    build_urgent_warning(format!("version {number} is held back"), reason.into(), remedy)
}

fn describe_outlying_sites(plan: &Learn, outlying: &BTreeMap<String, u32>) -> Option<InputWarning> {
    let subject = match outlying.len() {
        0 => return None,
        1 => "a site is held back".into(),
        count => format!("{count} sites are held back"),
    };

    let mut examples = Vec::new();
    for (site, column) in outlying.iter().take(NAMED_SITES_MAX) {
        let escaped_site = site.escape_debug().to_string();
        examples.push(format!("{} at site `{escaped_site:.100}`", format_column_name(plan, *column as usize)));
    }

    let detail = format!("the values of {} are far from those of most sites", examples.join(", "));
    let remedy = "Check the site's units and sensors. If its values are right, set 'outliers' = 'learn'.";
    Some(build_urgent_warning(subject, detail, remedy))
}

/// The outlying sites of a learner, as they were last reported.
#[derive(Default)]
pub struct OutlyingSites {
    sites: Vec<String>,
    pub warning: Option<InputWarning>,
}

impl OutlyingSites {
    /// Rebuilds and logs the warning if the sites have changed. `outlying` maps each site to its unusual column.
    pub fn update_warning(&mut self, plan: &Learn, outlying: &BTreeMap<String, u32>) {
        if self.sites.iter().eq(outlying.keys()) {
            return;
        }

        self.sites = outlying.keys().cloned().collect();
        self.warning = describe_outlying_sites(plan, outlying);
        if let Some(warning) = &self.warning {
            log_warning(plan, warning);
        }
    }
}

/// Counts the training rows that an operator has skipped as outliers.
#[derive(Default)]
pub struct OutlierCounts {
    pub rows: u64,
    /// Rises with each skipped row, and falls with each learned one.
    excess: u64,
    /// The column that has caused the last row to be skipped.
    last_column: usize,
}

impl OutlierCounts {
    #[inline]
    pub fn record_screening(&mut self, screening: &Screening) {
        match screening {
            Screening::Learn => self.excess = self.excess.saturating_sub(1),
            Screening::Relearn(screened) => self.rows += screened.outliers,
            Screening::Skip(column) => {
                self.rows += 1;
                self.excess = (self.excess + SKIPPED_ROW_WEIGHT).min(EXCESS_MAX);
                self.last_column = *column;
            }
        }
    }

    pub fn build_warning(&self, plan: &Learn) -> Option<InputWarning> {
        if self.excess < EXCESS_MIN {
            return None;
        }

        let detail = format!("{} has error codes or outliers", format_column_name(plan, self.last_column));
        let remedy = "Check the sensor. If its values are right, set 'outliers' = 'learn'.";
        Some(build_urgent_warning("it skips many rows".into(), detail, remedy))
    }
}
