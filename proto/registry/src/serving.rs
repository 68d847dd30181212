//! Determines which versions of a model a job at a given site should use.

use crate::rollout;
use ef_proto::model::{CHAMPION, ModelReference};
use ef_proto::wire::generated::control::ModelState;
use std::collections::BTreeMap;

/// The name and labels of the site for which model versions are chosen. An empty name means the root coordinator.
#[derive(Clone, Debug, Default)]
pub struct ServingSite {
    pub site: String,
    pub labels: BTreeMap<String, String>,
}

/// The version numbers of an ML model that a job should use: the current version (champion) and, during a rollout, the
/// new version (candidate) with its share of the keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ServingVersions {
    pub champion: Option<u32>,
    pub candidate: Option<u32>,
    pub share: u32,
    pub rollout: u32,
}

impl ServingVersions {
    /// Resolves a model reference to versions for the site `place`. With `None`, returns the versions that any site may
    /// need, as a coordinator must for its child sites.
    pub fn of(reference: &ModelReference, state: &ModelState, place: Option<&ServingSite>) -> ServingVersions {
        let champion = match reference.version {
            0 => state.aliases.get(&reference.alias).copied(),
            version => Some(version),
        };
        let Some(active) = state.rollout.as_ref().filter(|_| reference.alias == CHAMPION) else {
            return ServingVersions { champion, ..ServingVersions::default() };
        };

        let takes_part = state.withdrawn != active.id
            && place.is_none_or(|place| rollout::includes(active, &place.site, &place.labels));
        ServingVersions {
            champion,
            candidate: takes_part.then_some(active.candidate),
            share: rollout::stage(active).filter(|_| takes_part).map_or(0, |stage| stage.share),
            rollout: active.id,
        }
    }

    pub fn versions(self) -> impl Iterator<Item = u32> {
        self.champion.into_iter().chain(self.candidate)
    }
}
