//! What the workers of a plan must not report: the errors and sampled columns that may show data which has to stay in its
//! tier, and credentials. These are plan options that SQL cannot set.

use super::Plan;
use crate::ids::OperatorId;
use crate::placement::Tier;
use crate::redaction::HiddenSecrets;

/// The prefixes of options that end in an operator's id.
const WITHHELD_ERRORS: &str = "job.withheld-errors.";
const WITHHELD_COLUMNS: &str = "job.withheld-columns.";
/// Set if the withheld errors include those that may quote `'residency.columns'`.
const COVERS_COLUMNS: &str = "job.withheld-errors-cover-columns";
/// The lowest tier whose restricted columns the operators would keep in their state on workers of that tier.
const RESTRICTED_STATE: &str = "job.restricted-state";
/// The prefix of options that end in `NUMBER.REPLACEMENT`, and hold a credential.
const HIDDEN_VALUES: &str = "job.hidden-values.";

impl Plan {
    /// What is reported instead of a withheld message.
    pub const WITHHELD_NOTICE: &str = "the message may quote an image or a restricted column, so it is only in the log of \
        the site or worker ('residency.images', 'residency.columns')";

    /// Keeps an operator's error messages in its worker's log.
    pub fn withhold_errors(&mut self, operator: OperatorId) {
        self.config.insert(format!("{WITHHELD_ERRORS}{operator}"), "true".into());
    }

    pub fn has_withheld_errors(&self, operator: OperatorId) -> bool {
        self.config.contains_key(&format!("{WITHHELD_ERRORS}{operator}"))
    }

    /// For a plan that processes no real data.
    pub fn report_all_errors(&mut self) {
        self.config.retain(|key, _| !key.starts_with(WITHHELD_ERRORS));
    }

    pub fn mark_restricted_columns_covered(&mut self) {
        self.config.insert(COVERS_COLUMNS.into(), "true".into());
    }

    /// False for a stored plan whose planner withheld no errors for `'residency.columns'`, or if the job has none.
    pub fn covers_restricted_columns(&self) -> bool {
        self.config.contains_key(COVERS_COLUMNS)
    }

    pub fn set_tier_of_restricted_state(&mut self, tier: Tier) {
        self.config.insert(RESTRICTED_STATE.into(), tier.name().into());
    }

    /// The lowest tier whose `'residency.columns'` would be in the job's checkpoints, because no site runs that tier.
    pub fn tier_of_restricted_state(&self) -> Option<Tier> {
        Tier::parse(self.config.get(RESTRICTED_STATE)?)
    }

    /// Leaves these columns out of the samples of an operator's rows.
    pub fn withhold_columns(&mut self, operator: OperatorId, columns: &[usize]) {
        let columns: Vec<String> = columns.iter().map(usize::to_string).collect();
        self.config.insert(format!("{WITHHELD_COLUMNS}{operator}"), columns.join(","));
    }

    pub fn list_withheld_columns(&self, operator: OperatorId) -> Vec<usize> {
        let columns = self.config.get(&format!("{WITHHELD_COLUMNS}{operator}")).map_or("", String::as_str);
        columns.split(',').filter_map(|column| column.parse().ok()).collect()
    }

    /// Makes workers hide these values in their messages. Only the plan of a deployment has them, and not the stored one.
    pub fn set_hidden_values(&mut self, hidden: &HiddenSecrets) {
        for (number, (value, replacement)) in hidden.iter().enumerate() {
            self.config.insert(format!("{HIDDEN_VALUES}{number}.{replacement}"), value.into());
        }
    }

    pub fn hidden_values(&self) -> HiddenSecrets {
        let mut hidden = HiddenSecrets::default();
        for (key, value) in &self.config {
            if let Some((_, replacement)) = key.strip_prefix(HIDDEN_VALUES).and_then(|rest| rest.split_once('.')) {
                hidden.add(value, replacement);
            }
        }
        hidden
    }
}
