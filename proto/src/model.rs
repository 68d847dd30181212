//! Which versions of the registry's models a job scores with.
//!
//! A plan has a [`ModelReference`] to each model. The leader resolves them to a set of versions, a [`ModelAssignment`],
//! whose sequence number is called its generation. Each barrier carries the generation for the rows after it, and the
//! manifest of its checkpoint lists all the versions.

use crate::keys::{combine, hash_u64};
use serde::{Deserialize, Serialize};
use std::fmt;

/// The alias of the model version that jobs use by default. A successful rollout moves it to the new version.
pub const CHAMPION: &str = "champion";

/// The alias of the newest federated version, which the sites validate before it is promoted.
pub const NEWEST_LEARNED: &str = "newest-learned";

/// For model rollouts, keys and sites are hashed into this many buckets. A percentage is expressed as a number of buckets.
pub const BUCKETS: u32 = 10_000;

/// Magic bytes at the start of an operator's non-keyed state that holds only counts of an ML model's bad predictions. A
/// job may drop such state without asking the user.
pub const TALLIES: &[u8] = b"EFTALLY1";

/// The key of the plan option that holds the directory or URL of the ML model registry. `efctl run --registry` sets it.
pub const REGISTRY: &str = "job.registry";

/// The subdirectory of a site's state that holds the mirror of its parent's model registry.
pub const PARENT_MIRROR: &str = "above";

const NAME_BYTES_MAX: usize = 100;

/// A job's reference to a model in the registry, by alias or by version number.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ModelReference {
    pub model: String,
    /// The alias of the version to use, such as `champion`. Empty if `version` is set.
    pub alias: String,
    /// A fixed version number. 0: use the version that `alias` points to.
    pub version: u32,
    /// The job may start before the model has a version, because it learns the model itself.
    pub optional: bool,
}

/// The set of ML model versions that a job uses at one time, with an entry for each model that the job references.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ModelAssignment {
    /// The sequence number of this set of model versions within the job, starting at 1. 0: the job references no models.
    pub generation: u32,
    /// The versions of each ML model that the job references, in the order of `Plan::references`.
    pub models: Vec<ServedModel>,
}

/// The versions of one ML model that a job uses: the current version (champion) and, during a rollout, the new version
/// (candidate).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServedModel {
    /// The model reference as a string, such as `failure@champion`.
    pub reference: String,
    /// The model's current version. `None`: the model has no version yet.
    pub champion: Option<PinnedVersion>,
    pub candidate: Option<PinnedVersion>,
    /// The share of keys, out of 10,000, that the new model version (candidate) scores. 0: shadow mode, in which it
    /// scores all rows alongside the current version.
    pub share: u32,
    /// The id of the model's rollout in progress, even if this site does not use the new version. 0: none.
    pub rollout: u32,
}

/// A model version's number and the digest of its file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PinnedVersion {
    pub number: u32,
    pub sha256: String,
}

/// Rejects a model or alias name that is not safe in a path. `what` is the kind of name, for the message.
pub fn check_name(what: &str, name: &str) -> Result<(), String> {
    let is_accepted = name.starts_with(|c: char| c.is_ascii_alphabetic())
        && name.len() <= NAME_BYTES_MAX
        && name.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '_' | '-'));
    if is_accepted {
        return Ok(());
    }
    let shown: String = name.chars().take(NAME_BYTES_MAX + 1).collect();
    Err(format!(
        "the {what} is named `{}`; accepted: a letter, then letters, digits, `_` and `-`, at most \
         {NAME_BYTES_MAX} characters in total",
        shown.escape_debug()
    ))
}

/// Maps a key's or a site's hash to a bucket, which decides whether it gets the new model version during a gradual
/// rollout. The mapping differs per rollout, so that two rollouts do not affect the same keys.
pub const fn bucket(rollout: u32, hash: u64) -> u32 {
    (hash_u64(combine(hash_u64(rollout as u64), hash)) % BUCKETS as u64) as u32
}

impl ModelReference {
    /// Parses a model reference such as `failure@champion` or `failure$3`.
    pub fn parse(text: &str) -> Option<ModelReference> {
        let (model, alias, version) = match text.split_once('@') {
            Some((model, alias)) => (model, check_name("alias", alias).ok().map(|()| alias)?, 0),
            None => text.split_once('$').and_then(|(model, number)| Some((model, "", number.parse().ok()?)))?,
        };
        check_name("model", model).ok()?;
        Some(ModelReference { model: model.into(), alias: alias.into(), version, optional: false })
    }
}

/// Formats as `failure@champion` or `failure$3`.
impl fmt::Display for ModelReference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.version {
            0 => write!(f, "{}@{}", self.model, self.alias),
            version => write!(f, "{}${version}", self.model),
        }
    }
}

impl ModelAssignment {
    pub fn of(&self, reference: &ModelReference) -> Option<&ServedModel> {
        let reference = reference.to_string();
        self.models.iter().find(|served| served.reference == reference)
    }

    /// Whether this set of model versions covers exactly these model references.
    pub fn fits(&self, references: &[ModelReference]) -> bool {
        self.models.len() == references.len() && references.iter().all(|reference| self.of(reference).is_some())
    }

    pub fn is_empty(&self) -> bool {
        self.generation == 0
    }
}

/// Formats the model versions for job events: `failure@champion is version 3`.
impl fmt::Display for ModelAssignment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, served) in self.models.iter().enumerate() {
            write!(f, "{}{}", if at == 0 { "" } else { "; " }, served.reference)?;
            match &served.champion {
                Some(champion) => write!(f, " is version {}", champion.number)?,
                None => f.write_str(" has no version")?,
            }
            if let Some(candidate) = &served.candidate {
                write!(f, ", with version {} {}", candidate.number, shown_share(served.share))?;
            }
        }
        Ok(())
    }
}

/// Formats the share of keys that a new model version scores during its rollout: `for 10% of the keys`, or `in the shadow` for 0.
pub fn shown_share(share: u32) -> String {
    match (share, share % 100) {
        (0, _) => "in the shadow".into(),
        (_, 0) => format!("for {}% of the keys", share / 100),
        (_, hundredths) => format!("for {}.{hundredths:02}% of the keys", share / 100),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn references_read_back_and_names_stay_inside_the_registry() {
        for text in ["failure@champion", "pump-2$17"] {
            assert_eq!(ModelReference::parse(text).map(|reference| reference.to_string()), Some(text.into()));
        }
        for text in ["failure", "../x@champion", "a@b/c", "a$x", "@champion", "a b$1", "ä@champion"] {
            assert_eq!(ModelReference::parse(text), None, "{text}");
        }
    }

    #[test]
    fn share_of_buckets_is_that_share_of_keys_and_two_rollouts_are_independent() {
        let within = |rollout, key: u64| bucket(rollout, hash_u64(key)) < BUCKETS / 10;
        let first = (0..100_000).filter(|key| within(1, *key)).count();
        let both = (0..100_000).filter(|key| within(1, *key) && within(2, *key)).count();
        assert!((9_600..10_400).contains(&first) && (850..1_150).contains(&both), "{first}, {both}");
    }
}
