//! Collects the state that a new revision of a job's SQL would lose, here and at sites.
//!
//! Sites are edge installations that run parts of the job. Besides operator state, they hold the rows that they have
//! not sent yet over their streams to this cluster ([`PlannedBridges`]).

use super::plan_input::PlanInput;
use super::tier_split::TierSplitContext;
use super::{Result, site_state, site_streams};
use crate::consent::{Consent, ExpectedLoss, LossKind};
use crate::manifests::savepoint;
use crate::meta::TierSplit;
use crate::planner::PlannedBridges;
use ef_proto::checkpoint::Manifest;
use ef_proto::features::CLUSTER;
use ef_proto::plan::Plan;
use ef_proto::wire::generated::control::*;

/// The state that a job would lose by switching to a new revision of its SQL.
#[derive(Default)]
pub struct StateLossReport {
    /// What becomes of each operator's state in this cluster.
    pub mapping: Vec<StateMapping>,
    /// The same for the changed operators at each site.
    pub at_sites: Vec<StateMapping>,
    pub losses: Vec<ExpectedLoss>,
}

impl StateLossReport {
    pub fn record_local_losses(&mut self, manifest: &Manifest, plan: &Plan) {
        self.mapping = savepoint::list_state_mappings(manifest, plan);
        self.add_losses(savepoint::list_state_losses(manifest, plan));
    }

    /// `bridges` are the old and the new streams.
    pub async fn record_losses_at_sites(
        &mut self,
        old: &PlanInput,
        new: &PlanInput,
        old_split: &TierSplit,
        new_split: Option<&TierSplit>,
        split_context: &TierSplitContext,
        (old_bridges, new_bridges): (&PlannedBridges, &PlannedBridges),
    ) -> Result<()> {
        let local_part = &split_context.cut;
        let changes = site_state::find_changed_site_operators(old, new, old_split, local_part).await?;
        self.at_sites = site_state::list_state_mappings_at_sites(&changes, split_context);
        self.add_losses(site_state::list_site_losses(&changes, new_bridges));
        self.add_losses(site_streams::list_stream_losses(old_bridges, new_bridges));

        if CLUSTER
            && let Some(new_split) = new_split
            && new_split.places != old_split.places
        {
            let locations = old_split.places.iter().chain(&new_split.places).collect();
            let mappings = std::mem::take(&mut self.at_sites);
            self.at_sites =
                site_state::remove_mappings_of_unchanged_operators(mappings, old, new, &locations, split_context).await;
        }
        Ok(())
    }

    /// An operator may run in several locations, and is listed once.
    fn add_losses(&mut self, losses: Vec<ExpectedLoss>) {
        for loss in losses {
            if !self.losses.contains(&loss) {
                self.losses.push(loss);
            }
        }
    }

    /// The part of a response that describes the losses.
    pub fn into_response(self, consent: &Consent, plan: &Plan) -> SubmitResponse {
        let consent = consent.clone().with_kind_if(savepoint::has_consent(plan), LossKind::OperatorState);
        let losses = consent.list_losses(&self.losses);
        SubmitResponse { mapping: self.mapping, at_sites: self.at_sites, losses, ..SubmitResponse::default() }
    }
}
