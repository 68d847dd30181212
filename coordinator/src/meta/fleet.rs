//! What users have decided for the sites, as stored in the replicated state: releases, settings, the latest upgrade,
//! and choices about held rows.

use ef_proto::error::{Error, ErrorCode};
use ef_proto::placement::is_within;
use ef_proto::wire::generated::control::{Release, SiteChoice, SiteSettings, SiteUpgrade};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Maximum number of releases, each of which takes about 40 MB in the state store.
const RELEASES_MAX: usize = 32;

/// Number of choices about held rows that are retained. One is needed only until a checkpoint has passed its rows.
const CHOICES_MAX: usize = 1024;

/// The states of an upgrade.
pub mod upgrade_state {
    use ef_proto::status::UpgradeStatus;

    pub const RUNNING: &str = UpgradeStatus::Running.name();
    pub const DONE: &str = UpgradeStatus::Done.name();
    pub const HALTED: &str = UpgradeStatus::Halted.name();
    pub const CANCELLED: &str = UpgradeStatus::Cancelled.name();
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct FleetState {
    pub releases: Vec<Release>,
    pub settings: BTreeMap<String, SiteSettings>,
    pub upgrade: Option<SiteUpgrade>,
    /// Oldest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub choices: Vec<SiteChoice>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FleetChange {
    /// `release` repeats the file's version, for the audit log.
    AddRelease {
        release: String,
        file: Release,
    },
    DeleteRelease {
        release: String,
    },
    ConfigureSite {
        name: String,
        settings: SiteSettings,
    },
    UpgradeSites(SiteUpgrade),
    CancelUpgrade {
        id: String,
    },
    AdvanceUpgrade(UpgradeProgress),
    ChooseHeldRows {
        choices: Vec<SiteChoice>,
    },
}

/// A step of an upgrade. `sites` has only the stages that have changed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpgradeProgress {
    pub id: String,
    pub wave: u32,
    pub state: String,
    pub reason: String,
    pub sites: BTreeMap<String, String>,
}

impl FleetState {
    pub fn running_upgrade(&self) -> Option<&SiteUpgrade> {
        self.upgrade.as_ref().filter(|upgrade| upgrade.state == upgrade_state::RUNNING)
    }

    /// Checks a change against the state before it. A change that fails this check is not applied.
    pub fn check(&self, change: &FleetChange) -> Result<(), Error> {
        let conflict = |message: String| Err(Error::new(ErrorCode::Conflict, message));
        let exists = |version: &str| {
            if self.releases.iter().any(|release| release.version == version) {
                Ok(())
            } else {
                Err(Error::new(
                    ErrorCode::NotFound,
                    format!("there is no release `{version}`; see `efctl get releases`"),
                ))
            }
        };

        match (change, self.running_upgrade()) {
            (FleetChange::AddRelease { file, .. }, _) => {
                let is_same = |old: &&Release| (&old.version, &old.architecture) == (&file.version, &file.architecture);
                match self.releases.iter().find(is_same) {
                    Some(old) if old != file => conflict(format!(
                        "there is another release `{}` for {} already",
                        file.version, file.architecture
                    )),
                    None if self.releases.len() >= RELEASES_MAX => conflict(format!(
                        "there are {RELEASES_MAX} releases already; delete one with `efctl delete release`"
                    )),
                    _ => Ok(()),
                }
            }
            (FleetChange::DeleteRelease { release }, Some(upgrade)) if upgrade.version == *release => {
                conflict(format!("sites are being upgraded to `{release}`; `efctl upgrade cancel` ends that"))
            }
            (FleetChange::DeleteRelease { release }, _) => exists(release),
            (FleetChange::UpgradeSites(_), Some(running)) => {
                conflict(format!("sites are being upgraded to `{}`; `efctl upgrade cancel` ends that", running.version))
            }
            (FleetChange::UpgradeSites(upgrade), None) => exists(&upgrade.version),
            (FleetChange::CancelUpgrade { id }, running) if running.is_none_or(|running| running.id != *id) => {
                conflict("no upgrade is running".into())
            }
            _ => Ok(()),
        }
    }

    pub fn apply(&mut self, change: FleetChange) {
        if self.check(&change).is_err() {
            return;
        }

        match change {
            FleetChange::AddRelease { file, .. } if self.releases.contains(&file) => {}
            FleetChange::AddRelease { file, .. } => self.releases.push(file),
            FleetChange::DeleteRelease { release } => self.releases.retain(|file| file.version != release),
            FleetChange::ConfigureSite { name, settings } => drop(self.settings.insert(name, settings)),
            FleetChange::ChooseHeldRows { choices } => {
                self.choices.retain(|old| !choices.contains(old));
                self.choices.extend(choices);
                self.choices.drain(..self.choices.len().saturating_sub(CHOICES_MAX));
            }
            FleetChange::UpgradeSites(upgrade) => self.upgrade = Some(upgrade),
            FleetChange::CancelUpgrade { .. } => {
                self.upgrade.iter_mut().for_each(|upgrade| upgrade.state = upgrade_state::CANCELLED.into());
            }
            FleetChange::AdvanceUpgrade(UpgradeProgress { id, wave, state, reason, sites }) => {
                let Some(upgrade) = self.upgrade.as_mut().filter(|upgrade| upgrade.id == id) else { return };
                if upgrade.state == upgrade_state::RUNNING {
                    (upgrade.wave, upgrade.state, upgrade.reason) = (wave, state, reason);
                }
                for (name, stage) in sites {
                    upgrade.sites.entry(name).and_modify(|known| *known = stage);
                }
            }
        }
    }

    /// Forgets a deleted site and its descendants, so that no upgrade waits for them.
    pub fn forget_site(&mut self, site: &str) {
        self.settings.retain(|name, _| !is_within(name, site));
        self.choices.retain(|choice| !is_within(&choice.site, site));
        self.upgrade.iter_mut().for_each(|upgrade| upgrade.sites.retain(|name, _| !is_within(name, site)));
    }
}
