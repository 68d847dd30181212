//! Describes how jobs use their models, for users and for rollouts. No I/O.

use crate::leader::ModelJob;
use ef_proto::model::{ModelReference, PinnedVersion};
use ef_proto::status::ModelUseStatus;
use ef_proto::wire::generated::control::{ModelReport, ModelUse};

pub fn of_job(job: &ModelJob, reference: &ModelReference, scores: bool) -> ModelUse {
    let text = reference.to_string();
    let current = job.scoring.current.of(reference);
    let refusal = job.refusals.iter().find(|refusal| refusal.served.reference == text);
    let (state, reason) = match (job.desired.get(&text), refusal) {
        (Some(Ok(desired)), _) if current == Some(desired) => (ModelUseStatus::Current, ""),
        (Some(Err(reason)), _) => (ModelUseStatus::Waiting, reason.as_str()),
        (_, Some(refusal)) => {
            (if refusal.is_final { ModelUseStatus::Refused } else { ModelUseStatus::Waiting }, refusal.reason.as_str())
        }
        _ => (ModelUseStatus::Switching, ""),
    };

    let number = |pinned: &Option<PinnedVersion>| pinned.as_ref().map_or(0, |pinned| pinned.number);
    let of_candidate = refusal.filter(|refusal| state == ModelUseStatus::Refused && refusal.served.candidate.is_some());
    ModelUse {
        model: reference.model.clone(),
        reference: text.clone(),
        job: job.name.clone(),
        site: String::new(),
        version: current.map_or(0, |served| number(&served.champion)),
        candidate: current.map_or(0, |served| number(&served.candidate)),
        share: current.map_or(0, |served| served.share),
        generation: job.scoring.current.generation,
        since_epoch: job.scoring.since.0,
        state: state.name().into(),
        reason: reason.into(),
        refused_version: refusal.filter(|_| state == ModelUseStatus::Refused).map_or(0, |refusal| refusal.version),
        refused_rollout: of_candidate.map_or(0, |refusal| refusal.served.rollout),
        scores,
    }
}

/// Lists which jobs use which ML models according to an edge site's report, adding the site's name to entries that lack one.
pub fn of_site(report: &ModelReport, is_offline: bool) -> impl Iterator<Item = ModelUse> {
    report.uses.iter().cloned().map(move |used| ModelUse {
        site: if used.site.is_empty() { report.site.clone() } else { used.site },
        state: if is_offline { ModelUseStatus::Offline.name().into() } else { used.state },
        ..used
    })
}
