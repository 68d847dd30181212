//! Refuses new SQL whose lookups would run at sites only by default, because that ties local output to a remote server.

use super::Result;
use super::plan_input::PlanInput;
use super::tier_split::{TierSplitContext, build_options_for_location};
use crate::meta::TierSplit;
use crate::planner::PlanOptions;

/// Only the coordinator that the job was submitted to checks this, so that sites run whatever it has accepted.
pub async fn check_lookups_name_their_tier(
    input: &PlanInput,
    split: Option<&TierSplit>,
    split_context: Option<&TierSplitContext>,
) -> Result<()> {
    let (Some(split), Some(context)) = (split, split_context.filter(|context| context.cut.is_top_tier())) else {
        return Ok(());
    };

    for location in &split.places {
        let options = build_options_for_location(location, &context.cut);
        input.plan(PlanOptions { refuses_unplaced_lookups: true, ..options }).await?;
    }
    Ok(())
}
