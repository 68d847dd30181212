//! Which versions a reference means at a place, in a state of its model.

use crate::rollout;
use ef_proto::model::{CHAMPION, Reference};
use ef_proto::wire::generated::control::ModelState;
use std::collections::BTreeMap;

/// A site, or with an empty name the top.
#[derive(Clone, Debug, Default)]
pub struct Place {
    pub site: String,
    pub labels: BTreeMap<String, String>,
}

/// A [`Served`](ef_proto::model::Served) with numbers in the place of files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Serving {
    pub champion: Option<u32>,
    pub candidate: Option<u32>,
    pub share: u32,
    pub rollout: u32,
}

impl Serving {
    /// `place` None: any site, as a coordinator needs it for the sites below it.
    pub fn of(reference: &Reference, state: &ModelState, place: Option<&Place>) -> Serving {
        let champion = match reference.version {
            0 => state.aliases.get(&reference.alias).copied(),
            version => Some(version),
        };
        let Some(under_way) = state.rollout.as_ref().filter(|_| reference.alias == CHAMPION) else {
            return Serving { champion, ..Serving::default() };
        };
        let takes_part = state.withdrawn != under_way.id
            && place.is_none_or(|place| rollout::includes(under_way, &place.site, &place.labels));
        Serving {
            champion,
            candidate: takes_part.then_some(under_way.candidate),
            share: rollout::stage(under_way).filter(|_| takes_part).map_or(0, |stage| stage.share),
            rollout: under_way.id,
        }
    }

    pub fn versions(self) -> impl Iterator<Item = u32> {
        self.champion.into_iter().chain(self.candidate)
    }
}
