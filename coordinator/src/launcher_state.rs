//! The launcher's state and rules, and the files in `upgrades/` through which it talks to the process that it runs.
//!
//! The launcher is the installed binary and is never upgraded this way, so later releases must keep these formats.
//! - `state.json` is written only by the launcher, before each start. A power loss therefore counts as a start.
//! - `staged.json` is written by the process, which then exits with [`RESTART`], to have a release tried.
//! - `trial.json` is written by a release on trial, and shows what it still has to prove.

use crate::upgrade_waves::stage;
use ef_proto::error::Error;
use ef_proto::wire::generated::control::SiteRelease;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};

/// The variable in which the launcher passes its state to the process.
pub const STATE_VARIABLE: &str = "EDGEFLOW_LAUNCHER_STATE";
/// The exit status with which the process asks to be started again.
pub const RESTART: u8 = 75;

/// A release is rolled back once it has ended this often during its trial, or has failed this often in a row soon after a start.
const STARTS_MAX: u32 = 3;

/// A trial that could not reach the parent is repeated at most this often.
const REPEATS_MAX: u32 = 3;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LauncherState {
    /// The version and the commit of the launcher. A newly installed binary supersedes all releases.
    pub installed: String,
    /// The confirmed release. None: the installed binary runs.
    pub current: Option<UnpackedRelease>,
    /// The release before it. None: the installed binary.
    pub previous: Option<UnpackedRelease>,
    /// How often in a row the confirmed release has failed soon after its start.
    pub early_failures: u32,
    pub trial: Option<ReleaseTrial>,
    pub outcome: Option<TrialOutcome>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnpackedRelease {
    pub version: String,
    /// The name of the binary in `upgrades/`.
    pub file: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ReleaseTrial {
    pub upgrade: String,
    pub release: UnpackedRelease,
    /// The jobs that have to complete a checkpoint.
    pub jobs: Vec<String>,
    pub starts: u32,
    /// The number of earlier trials in this upgrade.
    pub repeats: u32,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrialOutcome {
    pub upgrade: String,
    pub version: String,
    /// Why the release was rolled back. None: it was confirmed.
    pub failure: Option<String>,
    /// Set if the release lacked only the link to the parent: the `repeats` of a further trial.
    #[serde(default)]
    pub next_repeat: Option<u32>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrialProgress {
    pub upgrade: String,
    /// What has not happened yet. None: the release works.
    pub lacks: Option<String>,
    /// Only the link to the parent is missing.
    #[serde(default)]
    pub lacks_only_link: bool,
}

impl LauncherState {
    /// Prepares the next start. `last_exit` describes how the previous one has ended.
    pub fn prepare_start(&mut self, installed: &str, staged: Option<ReleaseTrial>, last_exit: &str) {
        if self.installed != installed {
            *self = LauncherState { installed: installed.into(), ..LauncherState::default() };
        }

        // A crash may have left the file of a release that has had its trial.
        let is_new = |staged: &ReleaseTrial| {
            self.outcome
                .as_ref()
                .is_none_or(|last| last.upgrade != staged.upgrade || last.next_repeat == Some(staged.repeats))
        };
        self.trial = self.trial.take().or(staged.filter(is_new));
        match &mut self.trial {
            Some(trial) if trial.starts < STARTS_MAX => trial.starts += 1,
            Some(_) => self.roll_back(format!("it has ended {STARTS_MAX} times, last with {last_exit}")),
            None => {}
        }
    }

    /// The release to run. None: the installed binary.
    pub fn release(&self) -> Option<&UnpackedRelease> {
        self.trial.as_ref().map(|trial| &trial.release).or(self.current.as_ref())
    }

    /// The site's report to its parent.
    pub fn describe_release(&self) -> SiteRelease {
        let version = self.current.as_ref().map(|release| release.version.clone()).unwrap_or_default();
        let (upgrade, target, stage, reason) = match (self.trial.clone(), self.outcome.clone()) {
            (Some(trial), _) => (trial.upgrade, trial.release.version, stage::TRIAL, None),
            (None, Some(last)) => (
                last.upgrade,
                last.version,
                if last.failure.is_some() { stage::FAILED } else { stage::DONE },
                last.failure,
            ),
            (None, None) => return SiteRelease::default(),
        };

        let reason = reason.map(|reason| format!("rolled back: {reason}")).unwrap_or_default();
        SiteRelease { version, upgrade, target, stage: stage.into(), reason }
    }

    pub fn confirm(&mut self) {
        let Some(ReleaseTrial { upgrade, release, .. }) = self.trial.take() else { return };
        self.outcome =
            Some(TrialOutcome { upgrade, version: release.version.clone(), failure: None, next_repeat: None });
        self.previous = self.current.replace(release);
        self.early_failures = 0;
    }

    pub fn roll_back(&mut self, reason: String) {
        let Some(ReleaseTrial { upgrade, release, .. }) = self.trial.take() else { return };
        self.outcome =
            Some(TrialOutcome { upgrade, version: release.version, failure: Some(reason), next_repeat: None });
    }

    /// Rolls back a release that works but has not reached the parent. The link may have been down.
    pub fn roll_back_without_link(&mut self, reason: String) {
        let next_repeat = self.trial.as_ref().map(|trial| trial.repeats + 1).filter(|repeats| *repeats <= REPEATS_MAX);
        self.roll_back(reason);
        self.outcome.iter_mut().for_each(|outcome| outcome.next_repeat = next_repeat);
    }

    /// Records that the confirmed release has failed soon after its start. `exit` describes how.
    pub fn record_early_failure(&mut self, exit: &str) {
        self.early_failures += u32::from(self.current.is_some());
        if self.early_failures >= STARTS_MAX {
            self.fall_back(format!(
                "after its confirmation, it has failed {STARTS_MAX} times at startup, last with {exit}"
            ));
        }
    }

    /// Replaces the confirmed release by the one before it.
    pub fn fall_back(&mut self, reason: String) {
        let Some(release) = std::mem::replace(&mut self.current, self.previous.take()) else { return };
        let upgrade = self.outcome.take().map(|outcome| outcome.upgrade).unwrap_or_default();
        self.outcome =
            Some(TrialOutcome { upgrade, version: release.version, failure: Some(reason), next_repeat: None });
        self.early_failures = 0;
    }
}

/// The directory `upgrades/` of a data directory.
#[derive(Clone, Debug)]
pub struct UpgradeFiles(pub PathBuf);

impl UpgradeFiles {
    pub const STATE: &str = "state.json";
    pub const STAGED: &str = "staged.json";
    pub const TRIAL: &str = "trial.json";
    /// The extension of binaries.
    pub const BINARY: &str = "efctl";

    pub fn of(data_dir: &Path) -> UpgradeFiles {
        UpgradeFiles(data_dir.join("upgrades"))
    }

    /// None if the file is missing or damaged.
    pub fn read<T: DeserializeOwned>(&self, name: &str) -> Option<T> {
        serde_json::from_slice(&std::fs::read(self.0.join(name)).ok()?).ok()
    }

    pub fn write(&self, name: &str, value: &impl Serialize) -> Result<(), Error> {
        ef_tls::write_private(
            &self.0.join(name),
            &serde_json::to_string_pretty(value).expect("plain data always serializes"),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn staged(version: &str) -> Option<ReleaseTrial> {
        let release = UnpackedRelease { version: version.into(), file: version.into() };
        Some(ReleaseTrial { upgrade: format!("to {version}"), release, ..ReleaseTrial::default() })
    }

    #[test]
    fn release_that_ends_three_times_is_rolled_back_to_the_confirmed_one_for_good() {
        let mut state = LauncherState::default();
        state.prepare_start("1", staged("2"), "");
        state.confirm();
        // The staged file stays, as if each start were cut short by a power loss.
        let runs = [(); 6].map(|()| {
            state.prepare_start("1", staged("3"), "signal 11");
            state.release().expect("a release").version.clone()
        });
        assert_eq!(runs, ["3", "3", "3", "2", "2", "2"]);
        assert!(
            state
                .outcome
                .clone()
                .and_then(|outcome| outcome.failure)
                .is_some_and(|reason| reason.ends_with("signal 11"))
        );
        state.prepare_start("4", None, "");
        assert_eq!(state.release(), None, "a newly installed binary runs itself");
    }
}
