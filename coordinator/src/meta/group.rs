//! The cluster's coordinators as stored in the replicated state. A coordinator that has never had a peer has no record.
//!
//! These records are the wanted members of the Raft group, and the leader changes the group to match them. A coordinator
//! that is removed keeps its record until the Raft group no longer counts on its vote.

use super::access::AccessState;
use ef_proto::error::{Error, ErrorCode};
use ef_proto::features::CLUSTER;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The highest feature level that this version supports. A new command, or a new field that must not be lost, needs a new
/// level, and is used only when all coordinators support that level.
///
/// A group upgrades from the previous release only, which has level 3. So only later levels are checked:
///
/// - 4: join tokens that fix labels, and choices about held rows.
pub const FEATURE_LEVEL: u32 = 4;

/// Maximum number of coordinators. More voters make every commit slower.
const COORDINATORS_MAX: usize = 7;

/// The coordinators of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CoordinatorGroup {
    /// The coordinators by Raft node id.
    pub members: BTreeMap<u64, CoordinatorRecord>,
    /// The node ids of removed coordinators, whose data directories are refused.
    pub retired: BTreeSet<u64>,
    /// The `--state-dir` of all coordinators.
    pub state: String,
    /// If the cluster is a site: its identity and the jobs from its parent, sealed with the cluster key.
    pub parent: String,
}

/// One coordinator of a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CoordinatorRecord {
    pub name: String,
    pub role: CoordinatorRole,
    /// SHA-256 of the secret that only this coordinator's data directory has.
    pub secret_hash: String,
    pub process: CoordinatorProcess,
}

/// The facts about a coordinator that may change at each start.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CoordinatorProcess {
    /// The `HOST:PORT` at which other machines reach it.
    pub address: String,
    pub version: String,
    pub feature_level: u32,
    /// Its `--name` flags.
    pub hosts: Vec<String>,
}

/// The place that a coordinator should have in the Raft group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CoordinatorRole {
    Learner,
    Voter,
    Leaving,
}

/// A replicated change to the cluster's coordinators.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum GroupChange {
    /// Records the first coordinator, before a second one joins.
    FoundGroup {
        node: u64,
        record: CoordinatorRecord,
        state: String,
    },
    /// Adds a learner. `token` is the id of its join token, if it needed one.
    JoinCoordinator {
        node: u64,
        name: String,
        secret_hash: String,
        process: CoordinatorProcess,
        token: String,
    },
    /// Makes a learner a voter, in place of any earlier coordinator with its name.
    PromoteCoordinator {
        node: u64,
        name: String,
    },
    DeleteCoordinator {
        name: String,
    },
    /// Forgets a leaving coordinator that is no longer in the Raft group.
    Retire {
        node: u64,
    },
    Update {
        node: u64,
        process: CoordinatorProcess,
    },
    Parent {
        sealed: String,
    },
}

impl GroupChange {
    /// Whether the change is bookkeeping, which the audit log omits.
    pub fn is_routine(&self) -> bool {
        use GroupChange::*;
        matches!(self, FoundGroup { .. } | Retire { .. } | Update { .. } | Parent { .. })
    }
}

impl CoordinatorGroup {
    pub fn is_empty(&self) -> bool {
        *self == CoordinatorGroup::default()
    }

    /// Whether the cluster has, or has had, several coordinators.
    #[inline]
    pub fn is_replicated(&self) -> bool {
        CLUSTER && !self.members.is_empty()
    }

    /// Refuses a change that needs this feature level while a coordinator lacks it.
    pub fn check_feature_level(&self, feature_level: u32) -> Result<(), Error> {
        if self.members.values().all(|member| member.process.feature_level >= feature_level) {
            return Ok(());
        }
        Err(Error::new(ErrorCode::Conflict, "upgrade all coordinators first; see `efctl get coordinators`"))
    }

    /// The node ids of the coordinators with this role.
    pub fn list_node_ids_with_role(&self, role: CoordinatorRole) -> BTreeSet<u64> {
        self.members.iter().filter(|(_, member)| member.role == role).map(|(node, _)| *node).collect()
    }

    /// The coordinators that are not leaving.
    pub fn staying(&self) -> impl Iterator<Item = (u64, &CoordinatorRecord)> {
        self.members.iter().filter(|(_, it)| it.role != CoordinatorRole::Leaving).map(|(node, it)| (*node, it))
    }

    /// Checks a change against the current members. It is checked again when it is applied, because another change may
    /// have come first.
    pub fn check_group_change(&self, change: &GroupChange, access: &AccessState) -> Result<(), Error> {
        let conflict = |message: String| Err(Error::new(ErrorCode::Conflict, message));
        match change {
            GroupChange::JoinCoordinator { node, secret_hash, .. } if self.has_joined(*node, secret_hash) => Ok(()),
            GroupChange::JoinCoordinator { node, name, token, .. } => {
                if self.members.contains_key(node) || self.retired.contains(node) {
                    return conflict(
                        "this data directory has belonged to the cluster before; empty it and join again".into(),
                    );
                }

                let others: BTreeSet<&String> =
                    self.staying().map(|(_, it)| &it.name).filter(|it| *it != name).collect();
                if others.len() >= COORDINATORS_MAX {
                    return conflict(format!("the cluster already has the maximum of {COORDINATORS_MAX} coordinators"));
                }

                match access.tokens.get(token) {
                    Some(used) if used.is_used_up() => {
                        Err(Error::new(ErrorCode::Denied, format!("token `{token}` has been used up")))
                    }
                    _ => Ok(()),
                }
            }
            GroupChange::DeleteCoordinator { name } => {
                if self.staying().all(|(_, member)| member.name != *name) {
                    return Err(Error::new(ErrorCode::NotFound, format!("there is no coordinator `{name}`")));
                }
                if self.staying().any(|(_, member)| member.role == CoordinatorRole::Voter && member.name != *name) {
                    Ok(())
                } else {
                    conflict(format!("`{name}` is the last coordinator that votes"))
                }
            }
            _ => Ok(()),
        }
    }

    /// Whether this data directory is a member already, as when the response to its join was lost.
    pub fn has_joined(&self, node: u64, secret_hash: &str) -> bool {
        self.staying().any(|(known, member)| known == node && member.secret_hash == secret_hash)
    }

    pub(super) fn apply(&mut self, change: GroupChange, access: &mut AccessState) {
        if self.check_group_change(&change, access).is_err() {
            return;
        }

        match change {
            GroupChange::FoundGroup { node, record, state } if self.members.is_empty() => {
                (self.members, self.state) = ([(node, record)].into(), state);
            }
            GroupChange::JoinCoordinator { node, name, secret_hash, process, token }
                if !self.members.contains_key(&node) =>
            {
                self.leave(|member| member.name == name && member.role == CoordinatorRole::Learner);
                self.members
                    .insert(node, CoordinatorRecord { name, role: CoordinatorRole::Learner, secret_hash, process });
                access.tokens.entry(token).and_modify(|token| token.used += 1);
            }
            GroupChange::PromoteCoordinator { node, name }
                if self.list_node_ids_with_role(CoordinatorRole::Learner).contains(&node) =>
            {
                self.leave(|member| member.name == name);
                self.members.entry(node).and_modify(|member| member.role = CoordinatorRole::Voter);
            }
            GroupChange::DeleteCoordinator { name } => self.leave(|member| member.name == name),
            GroupChange::Retire { node } => {
                self.members.remove(&node);
                self.retired.insert(node);
            }
            GroupChange::Update { node, process } => {
                self.members.entry(node).and_modify(|it| it.process = process);
            }
            GroupChange::Parent { sealed } => self.parent = sealed,
            // These changes were repeated, or have been overtaken.
            GroupChange::FoundGroup { .. }
            | GroupChange::JoinCoordinator { .. }
            | GroupChange::PromoteCoordinator { .. } => {}
        }
    }

    fn leave(&mut self, leaves: impl Fn(&CoordinatorRecord) -> bool) {
        self.members
            .values_mut()
            .filter(|member| leaves(member))
            .for_each(|member| member.role = CoordinatorRole::Leaving);
    }

    /// Forgets all coordinators, for a cluster that continues with `node` alone.
    pub fn restart_with(&mut self, node: u64) {
        self.retired.extend(std::mem::take(&mut self.members).into_keys().filter(|other| *other != node));
        self.state.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use CoordinatorRole::{Learner, Leaving, Voter};

    fn join(node: u64, name: &str) -> GroupChange {
        let (secret_hash, process) = (node.to_string(), CoordinatorProcess::default());
        GroupChange::JoinCoordinator { node, name: name.into(), secret_hash, process, token: String::new() }
    }

    fn after(changes: impl IntoIterator<Item = GroupChange>) -> CoordinatorGroup {
        let (secret_hash, process) = Default::default();
        let record = CoordinatorRecord { name: "a".into(), role: Voter, secret_hash, process };
        let mut group = CoordinatorGroup::default();
        for change in [GroupChange::FoundGroup { node: 1, record, state: "s".into() }].into_iter().chain(changes) {
            group.apply(change, &mut AccessState::default());
        }
        group
    }

    fn roles(group: &CoordinatorGroup) -> Vec<(u64, CoordinatorRole)> {
        group.members.iter().map(|(node, member)| (*node, member.role)).collect()
    }

    #[test]
    fn replaced_voter_leaves_only_when_its_replacement_is_promoted() {
        let promote = |node| GroupChange::PromoteCoordinator { node, name: "b".into() };
        let joined = [join(2, "b"), join(2, "b"), promote(2), join(3, "b"), join(4, "b")];
        assert_eq!(roles(&after(joined.clone())), [(1, Voter), (2, Voter), (3, Leaving), (4, Learner)]);
        let group = after(joined.into_iter().chain([promote(3), promote(4), GroupChange::Retire { node: 2 }]));
        assert_eq!(roles(&group), [(1, Voter), (3, Leaving), (4, Voter)]);
        assert!(group.check_group_change(&join(2, "b"), &AccessState::default()).is_err(), "a node id is never reused");
    }

    #[test]
    fn last_voter_cannot_be_deleted() {
        let delete = |name: &str| GroupChange::DeleteCoordinator { name: name.into() };
        assert_eq!(roles(&after([join(2, "b"), delete("a"), delete("b")])), [(1, Voter), (2, Leaving)]);
    }
}
