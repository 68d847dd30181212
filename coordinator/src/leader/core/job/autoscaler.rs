//! Decides a job's parallelism: from its load while it runs (see [`Autoscaler`]), and from the free slots while it
//! waits for workers.
//!
//! Unless `options.acts` is set, the autoscaler only reports its advice. The slots that a job needs are assumed to be
//! proportional to its parallelism.

use super::sharing::SharingState;
use crate::autoscale::{Autoscaler, LoadSample, ScalingAdvice};
use crate::insight::formatting::format_count_with_noun;
use ef_proto::job_config::AutoscaleOptions;

/// The autoscaling state of one job.
#[derive(Default)]
pub struct JobAutoscaler {
    load_scaler: Autoscaler,
    /// When the autoscaler has last tried to fit the waiting job to the free slots.
    last_shrink_ms: u64,
}

/// The facts about a job from which the autoscaler decides.
pub struct ScalingInput {
    pub options: AutoscaleOptions,
    pub parallelism: u32,
    /// The slots that the job needs at this parallelism.
    pub required_slots: u32,
    /// The slots that the job has or could get now.
    pub usable_slots: u32,
    /// For how long the job has waited for slots. None if it does not wait.
    pub pending_for_ms: Option<u64>,
    /// None unless the job runs steadily.
    pub load: Option<LoadSample>,
}

impl JobAutoscaler {
    /// Called once a second. Returns the rescale to request now, if any, and records a demand for more slots.
    pub fn decide_rescale(
        &mut self,
        input: ScalingInput,
        sharing: &mut SharingState,
        now: u64,
    ) -> Option<ScalingAdvice> {
        let shrink_advice = self.advise_shrinking_to_free_slots(&input, now);
        if shrink_advice.is_some() {
            self.last_shrink_ms = now;
        }

        // `step` returns a rescale only when one is due. The current advice is what the load calls for meanwhile.
        let load_advice = self.load_scaler.step(&input.options, input.load, now);
        if let Some(advice) = self.current_advice()
            && input.options.acts
            && advice.parallelism > input.parallelism
        {
            sharing.record_slot_demand((input.required_slots * advice.parallelism).div_ceil(input.parallelism), now);
        }

        shrink_advice.or(load_advice)
    }

    /// The parallelism that the job's load calls for, whether or not the autoscaler may act on it.
    pub fn current_advice(&self) -> Option<&ScalingAdvice> {
        self.load_scaler.latest_advice()
    }

    /// A lower parallelism for a job that has waited for slots throughout its metrics window.
    fn advise_shrinking_to_free_slots(&self, input: &ScalingInput, now: u64) -> Option<ScalingAdvice> {
        let options = &input.options;
        let has_waited_long_enough = input.pending_for_ms.is_some_and(|waited_ms| waited_ms >= options.window_ms);
        if !options.acts || !has_waited_long_enough {
            return None;
        }
        let has_tried_recently = now < self.last_shrink_ms + options.window_ms;
        if has_tried_recently {
            return None;
        }

        let parallelism = input.parallelism_that_fits().min(options.max_parallelism);
        if !(options.min_parallelism..input.parallelism).contains(&parallelism) {
            return None;
        }

        let reason = format!("only {} can be used", format_count_with_noun(input.usable_slots.into(), "slot"));
        Some(ScalingAdvice { parallelism, reason })
    }
}

impl ScalingInput {
    /// The highest parallelism for which the usable slots suffice.
    pub fn parallelism_that_fits(&self) -> u32 {
        self.usable_slots * self.parallelism / self.required_slots.max(1)
    }
}
