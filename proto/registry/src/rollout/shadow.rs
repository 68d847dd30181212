//! Judges a candidate in the shadow. Its predictions are not emitted, so no label reaches them. But both versions score
//! the same rows, and predictions far from the champion's reveal swapped classes or inputs before a user sees them.

use super::{RolloutEvidence, rate_during, stage};
use crate::guard::{BadRowRate, is_worse};
use ef_proto::plan::Score;
use ef_proto::wire::generated::control::Rollout;

/// The candidate may predict the champion's rarer class this many times as often, and for `MORE_SHARE` of the rows besides.
const MORE_TIMES: f64 = 3.0;
const MORE_SHARE: f64 = 0.05;

/// The candidate may predict the champion's rarer class this many times less often.
const FEWER_TIMES: f64 = 10.0;

/// The difference of two shares that the statistical tests are most sensitive to, and the number of these tests.
const EFFECT: f64 = 0.1;
const TESTS: usize = 3;

/// Describes how the candidate's predictions are far from the champion's. None if they are not, or outside the shadow.
pub fn difference(rollout: &Rollout, champion: u32, evidence: RolloutEvidence<'_>) -> Option<String> {
    stage(rollout).filter(|stage| stage.share == 0)?;
    let mut new = BadRowRate::default();
    let mut old = BadRowRate::default();
    for tallies in evidence.by_site {
        let [candidate, champion] =
            [rollout.candidate, champion].map(|version| rate_during(rollout, version, Score::ALERTS, tallies));
        // A site outside the current wave has only the champion's rows.
        if candidate.rows > 0 {
            (new, old) = (new.plus(candidate), old.plus(champion));
        }
    }

    if is_far(new, old) {
        return Some(format!(
            "in shadow mode, guard `{}` counts {new} for the candidate, and {old} for the champion, version \
             {champion}",
            Score::ALERTS
        ));
    }

    // With two equally frequent classes, swapping them does not change the share of alerts.
    let differing = rate_during(rollout, rollout.candidate, Score::DISAGREES, evidence.tallies);
    let half = BadRowRate { bad: differing.rows / 2, ..differing };
    is_worse(differing, half, EFFECT, TESTS).then(|| {
        format!("in shadow mode, the candidate predicts a different class than version {champion} for {differing}")
    })
}

fn is_far(new: BadRowRate, old: BadRowRate) -> bool {
    let others = |rate: BadRowRate| BadRowRate { bad: rate.rows - rate.bad, ..rate };
    let (new, old) = if old.share() > 0.5 { (others(new), others(old)) } else { (new, old) };
    new.share() > MORE_TIMES * old.share() + MORE_SHARE && is_worse(new, old, EFFECT, TESTS)
        || new.share() < old.share() / FEWER_TIMES && is_worse(old, new, EFFECT, TESTS)
}
