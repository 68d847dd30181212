//! Collects the state that a new revision of a job's SQL would lose, here and at sites, and refuses the revision.

use super::plan_input::PlanInput;
use super::tier_split::TierSplitContext;
use super::{Result, site_state, site_streams};
use crate::meta::TierSplit;
use crate::planner::PlannedBridges;
use ef_proto::error::{Error, ErrorKind};
use ef_proto::state_loss::{left, summary};
use ef_proto::wire::generated::control::*;

/// The state that a job would lose by switching to a new revision of its SQL.
#[derive(Default)]
pub struct StateLossReport {
    pub mapping: Vec<StateMapping>,
    pub left: site_state::ChangedSiteOperators,
    pub at_sites: Vec<StateMapping>,
}

impl StateLossReport {
    pub async fn look_at_sites(
        &mut self,
        old: &PlanInput,
        new: &PlanInput,
        part: &TierSplit,
        division: &TierSplitContext,
    ) -> Result<()> {
        self.left = site_state::left(old, new, part, &division.cut).await?;
        self.at_sites = site_state::at_sites(&self.left, division);
        Ok(())
    }

    /// Rejects new SQL for a job if it would drop operator state, or rows still buffered at edge sites.
    pub fn check(&self, old: &PlannedBridges, new: &PlannedBridges) -> Result<()> {
        let checked = site_state::check_state(&self.left).and_then(|()| site_streams::check_tables(old, new));
        checked.map_err(|error| self.with_loss_details(error))
    }

    /// Extends an error about state that cannot be restored with a list of what `--allow-non-restored-state` would drop.
    pub fn with_loss_details(&self, error: Error) -> Error {
        let all = [&self.mapping[..], &self.at_sites].concat();
        match summary(left(&all).lost).filter(|_| error.kind == Some(ErrorKind::StateLoss)) {
            Some(lost) => error.with_message(format!("{}: then {lost}", error.message)),
            None => error,
        }
    }
}
