//! Changes to a model's state. Each function builds the next entry of the model's change log from the previous state.

use crate::{Result, rollout};
use ef_proto::error::{Error, ErrorCode};
use ef_proto::model::{CHAMPION, NEWEST_LEARNED, check_name};
use ef_proto::plan::{PublishAction, PublishPolicy};
use ef_proto::wire::generated::control::{ChangeModelRequest, ModelChange, ModelState, Rollout, RolloutPlan};

/// Maximum number of previous champion versions that are remembered for `rollback`.
const EARLIER_MAX: usize = 32;
const ALIASES_MAX: usize = 64;
const REASON_CHARS_MAX: usize = 500;

/// A builder for the next entry of an ML model's change log, such as a promotion or a rollback.
pub struct ModelChangeBuilder {
    pub model: String,
    pub number: u32,
    pub at_ms: u64,
    /// The model's state before the change.
    pub state: ModelState,
}

/// What the promotion gate has found for a learned version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GateVerdict {
    Passed,
    /// The sites have not validated the version yet.
    Pending,
    /// The version is held back for this reason.
    Failed(String),
}

pub fn champion(state: &ModelState) -> Option<u32> {
    state.aliases.get(CHAMPION).copied()
}

impl ModelChangeBuilder {
    /// Builds the change log entry, leaving its author unset.
    pub fn entry(self, kind: &str, message: String) -> ModelChange {
        let ModelChangeBuilder { number, at_ms, state, .. } = self;
        ModelChange { number, at_ms, by: String::new(), kind: kind.into(), message, state: Some(state) }
    }

    /// Builds the change log entry for a user's request. The caller has checked that the version exists.
    pub fn requested(self, request: &ChangeModelRequest) -> Result<ModelChange> {
        let alias = if request.alias.is_empty() { CHAMPION } else { &request.alias };
        // Promoting a version older than the champion or the candidate is a rollback too, unless it follows one.
        let newest = champion(&self.state).max(self.state.rollout.as_ref().map(|rollout| rollout.candidate));
        let is_candidate = self.state.rollout.as_ref().is_some_and(|rollout| rollout.candidate == request.version);
        let is_older = alias == CHAMPION && !is_candidate && Some(request.version) < newest;
        let was_paused = self.state.learner_paused;
        let has_learner = self.state.learned > 0;
        let pauses = request.action == "rollback" || request.action == "promote" && is_older && !was_paused;
        let mut entry = match request.action.as_str() {
            "promote" => self.promote(alias, request.version),
            "rollout" => self.roll_out(request.version, rollout::plan(&request.options).map_err(Error::invalid)?),
            "rollback" => self.check_rollback_target(request.version).and_then(|()| self.roll_back()),
            other => Err(Error::invalid(format!("the action is `{other}`; accepted: promote, rollout, rollback"))),
        }?;

        if !request.reason.is_empty() {
            entry.message.push_str(": ");
            entry.message.extend(request.reason.chars().take(REASON_CHARS_MAX));
        }

        let state = entry.state.get_or_insert_default();
        state.learner_paused |= pauses;
        if has_learner && state.learner_paused != was_paused {
            entry.message.push_str(if was_paused {
                "; publishing of learned versions resumes"
            } else {
                "; until the next promotion, newly learned versions are registered but not rolled out"
            });
        }
        Ok(entry)
    }

    /// Points an alias at a model version. Moving the alias `champion` ends any rollout in progress, and resumes a
    /// paused learner.
    pub fn promote(mut self, alias: &str, version: u32) -> Result<ModelChange> {
        check_name("alias", alias).map_err(Error::invalid)?;
        let state = &mut self.state;
        let before = state.aliases.insert(alias.into(), version).filter(|before| *before != version);
        if state.aliases.len() > ALIASES_MAX {
            return Err(Error::invalid(format!(
                "model `{}` already has the maximum of {ALIASES_MAX} aliases",
                self.model
            )));
        }

        let mut message = format!("version {version} is {alias}");
        message.extend(before.map(|before| format!(" instead of version {before}")));
        if alias == CHAMPION {
            state.learner_paused = false;
            state.rolled_back = 0;
            state.held_back.clear();
            state.earlier.extend(before);
            state.earlier.drain(..state.earlier.len().saturating_sub(EARLIER_MAX));
            let ended = state.rollout.take().filter(|rollout| rollout.candidate != version);
            message.extend(ended.map(|rollout| format!("; the rollout of version {} ends", rollout.candidate)));
        }
        Ok(self.entry("PROMOTE", message))
    }

    /// A rollback that comes after a guard's or another user's would withdraw a version that its sender has not meant.
    fn check_rollback_target(&self, expected: u32) -> Result<()> {
        let model = &self.model;
        let rolled_back = self.state.rolled_back;
        let candidate = self.state.rollout.as_ref().map(|rollout| rollout.candidate);
        let target = candidate.or(champion(&self.state)).unwrap_or_default();
        let has_nothing_to_undo = candidate.is_none() && self.state.earlier.is_empty();
        if expected == target || expected == 0 && (rolled_back == 0 || has_nothing_to_undo) {
            return Ok(());
        }

        let finding = if expected == 0 || expected == rolled_back {
            format!("version {rolled_back} of `{model}` has been rolled back already")
        } else {
            format!("version {expected} of `{model}` is not the version that a rollback would withdraw")
        };
        let role = if candidate.is_some() { "candidate" } else { "champion" };
        let message =
            format!("{finding}. To withdraw the {role}, version {target}, run `efctl model rollback {model} {target}`");
        Err(Error::new(ErrorCode::Conflict, message))
    }

    /// Aborts the model's rollout. If there is none, restores the previous champion (the version that jobs use by default).
    pub fn roll_back(mut self) -> Result<ModelChange> {
        let champion = champion(&self.state).unwrap_or_default();
        if let Some(Rollout { candidate, .. }) = self.state.rollout.take() {
            self.state.rolled_back = candidate;
            return Ok(self.entry("ROLLBACK", format!("version {candidate} is rolled back, version {champion} stays")));
        }
        let Some(earlier) = self.state.earlier.pop() else {
            let message = format!("model `{}` has no rollout and no earlier champion to go back to", self.model);
            return Err(Error::new(ErrorCode::Conflict, message));
        };
        self.state.aliases.insert(CHAMPION.into(), earlier);
        self.state.rolled_back = champion;
        Ok(self.entry("ROLLBACK", format!("version {champion} is rolled back, version {earlier} is champion again")))
    }

    pub fn roll_out(mut self, candidate: u32, plan: RolloutPlan) -> Result<ModelChange> {
        let model = &self.model;
        let conflict = |message: String| Err(Error::new(ErrorCode::Conflict, message));
        match (champion(&self.state), &self.state.rollout) {
            (None, _) => {
                return conflict(format!(
                    "model `{model}` has no champion to compare with; promote one of its versions"
                ));
            }
            (Some(champion), _) if champion == candidate => {
                return conflict(format!("version {candidate} of `{model}` is the champion already"));
            }
            (_, Some(Rollout { candidate, .. })) => {
                return conflict(format!(
                    "version {candidate} of `{model}` is being rolled out; end that first with `efctl model rollback` or \
                     `efctl model promote`"
                ));
            }
            _ => {}
        }

        let id = self.number;
        let since_ms = self.at_ms;
        let plan = Some(plan);
        let started = Rollout { id, candidate, plan, since_ms, ..Rollout::default() };
        let message = rollout::shown(&started);
        self.state.rollout = Some(started);
        self.state.rolled_back = 0;
        Ok(self.entry("ROLLOUT", message))
    }

    /// Builds the entry for what the promotion gate has found. Returns `None` if the log already covers it.
    pub fn apply_verdict(
        mut self,
        version: u32,
        publish: &PublishPolicy,
        verdict: &GateVerdict,
    ) -> Result<Option<ModelChange>> {
        // The verdict of sites takes a while, in which a user may promote a version.
        if version <= self.state.learned || champion(&self.state) >= Some(version) {
            return Ok(None);
        }

        match verdict {
            GateVerdict::Passed => self.learned(version, publish),
            GateVerdict::Pending if self.state.aliases.get(NEWEST_LEARNED) >= Some(&version) => Ok(None),
            GateVerdict::Pending => {
                self.state.aliases.insert(NEWEST_LEARNED.into(), version);
                Ok(Some(self.entry("REGISTER", format!("version {version} is registered, and the sites validate it"))))
            }
            GateVerdict::Failed(reason) => {
                self.state.learned = version;
                self.state.held_back.clone_from(reason);
                Ok(Some(self.entry("REGISTER", format!("version {version} is held back: {reason}"))))
            }
        }
    }

    /// Builds the change log entry for a model version that a job has learned. Returns `None` if the log already covers
    /// that version. A rollout in progress is never interrupted, a user's rollback is never overruled, and a model's
    /// first version needs no rollout.
    pub fn learned(mut self, version: u32, publish: &PublishPolicy) -> Result<Option<ModelChange>> {
        if version <= self.state.learned {
            return Ok(None);
        }

        self.state.learned = version;
        self.state.held_back.clear();
        let entry = match (champion(&self.state), &self.state.rollout, publish.action) {
            (Some(champion), _, PublishAction::Promote | PublishAction::Rollout)
                if self.state.learner_paused && champion != version =>
            {
                let message = format!(
                    "version {version} is only registered, not rolled out, because a user has rolled the \
                     model back; `efctl model promote` resumes publishing"
                );
                self.entry("REGISTER", message)
            }
            (None, ..) | (_, None, PublishAction::Promote) => self.promote(CHAMPION, version)?,
            // Nothing to do: a user has already promoted the learned model version since it was stored.
            (Some(champion), ..) if champion == version => return Ok(None),
            (_, None, PublishAction::Rollout) => {
                self.roll_out(version, rollout::plan(&publish.rollout).map_err(Error::invalid)?)?
            }
            (_, _, PublishAction::Register) => self.entry("REGISTER", format!("version {version} is registered")),
            (_, Some(Rollout { candidate, .. }), _) => {
                let message = format!(
                    "version {version} is registered but not rolled out: version {candidate} is being rolled out"
                );
                self.entry("REGISTER", message)
            }
        };
        Ok(Some(entry))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(entry: &ModelChange) -> ModelChangeBuilder {
        let state = entry.state.clone().unwrap_or_default();
        ModelChangeBuilder { model: "m".into(), number: entry.number + 1, at_ms: 5, state }
    }

    fn champion_of(entry: &ModelChange) -> Option<u32> {
        champion(entry.state.as_ref()?)
    }

    #[test]
    fn rollback_ends_a_rollout_first_and_then_walks_back_through_the_champions() {
        let mut entry = ModelChange::default();
        for version in [1, 2, 2, 3] {
            entry = after(&entry).promote(CHAMPION, version).unwrap();
        }
        entry = after(&entry).roll_out(4, rollout::plan(&Default::default()).unwrap()).unwrap();
        assert_eq!(after(&entry).roll_out(5, RolloutPlan::default()).unwrap_err().code, ErrorCode::Conflict);
        for champion in [3, 2, 1] {
            entry = after(&entry).roll_back().unwrap();
            assert_eq!(champion_of(&entry), Some(champion));
        }
        assert_eq!(after(&entry).roll_back().unwrap_err().code, ErrorCode::Conflict);
    }

    #[test]
    fn rollback_after_that_of_a_guard_does_not_demote_the_champion() {
        let rollback = |version| ChangeModelRequest { action: "rollback".into(), version, ..Default::default() };
        let first = after(&ModelChange::default()).promote(CHAMPION, 1).unwrap();
        let second = after(&first).promote(CHAMPION, 2).unwrap();
        let canary = after(&second).roll_out(3, rollout::plan(&Default::default()).unwrap()).unwrap();
        for version in [0, 3] {
            assert_eq!(champion_of(&after(&canary).requested(&rollback(version)).unwrap()), Some(2));
        }
        assert_eq!(after(&canary).requested(&rollback(2)).unwrap_err().code, ErrorCode::Conflict);

        let aborted = after(&canary).roll_back().unwrap();
        for version in [0, 3] {
            let error = after(&aborted).requested(&rollback(version)).unwrap_err();
            assert!(error.message.starts_with("version 3 of `m` has been rolled back already"), "{error}");
        }
        assert_eq!(champion_of(&after(&aborted).requested(&rollback(2)).unwrap()), Some(1));

        let promoted = after(&aborted).promote(CHAMPION, 3).unwrap();
        assert_eq!(champion_of(&after(&promoted).requested(&rollback(0)).unwrap()), Some(2));
    }

    #[test]
    fn learned_version_is_acted_on_once_and_interrupts_no_rollout() {
        let (action, rollout) = (PublishAction::Rollout, Default::default());
        let publish = PublishPolicy {
            interval_ms: 1,
            on_loss: false,
            on_drift: false,
            min_rows: 1,
            action,
            rollout,
            every_ms: None,
        };
        let mut entry = ModelChange::default();
        for (version, kind) in [(1, "PROMOTE"), (2, "ROLLOUT"), (3, "REGISTER")] {
            entry = after(&entry).learned(version, &publish).unwrap().unwrap();
            assert_eq!(entry.kind, kind);
        }
        entry = after(&entry).roll_back().unwrap();
        assert_eq!(after(&entry).learned(2, &publish), Ok(None), "a repeated commit does not start it again");
        assert_eq!(champion_of(&entry), Some(1));
    }

    #[test]
    fn learner_only_registers_between_a_users_rollback_and_the_next_promotion() {
        let request = |action: &str, version, alias: &str| ChangeModelRequest {
            action: action.into(),
            version,
            alias: alias.into(),
            ..ChangeModelRequest::default()
        };
        let undoings = [request("rollback", 0, ""), request("promote", 1, "")];
        for (action, published) in [(PublishAction::Promote, "PROMOTE"), (PublishAction::Rollout, "ROLLOUT")] {
            let rollout = Default::default();
            let publish = PublishPolicy {
                interval_ms: 1,
                on_loss: false,
                on_drift: false,
                min_rows: 1,
                action,
                rollout,
                every_ms: None,
            };
            let learn = |entry: &ModelChange, version| after(entry).learned(version, &publish).unwrap().unwrap();
            for undoing in &undoings {
                let mut entry = learn(&learn(&ModelChange::default(), 1), 2);
                for change in [undoing, &request("promote", 2, "test")] {
                    entry = after(&entry).requested(change).unwrap();
                }
                entry = learn(&entry, 3);
                assert_eq!((entry.kind.as_str(), champion_of(&entry)), ("REGISTER", Some(1)), "{undoing:?}");
                assert_eq!(entry.state.as_ref().unwrap().rollout, None);
                entry = after(&entry).requested(&request("promote", 3, "")).unwrap();
                assert_eq!(learn(&entry, 4).kind, published);
            }
        }
    }

    #[test]
    fn state_of_an_earlier_release_has_a_running_learner() {
        let state: ModelState = serde_json::from_str(r#"{"aliases":{"champion":1},"learned":1}"#).unwrap();
        assert!(!state.learner_paused);
    }
}
