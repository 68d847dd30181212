//! Authorization: callers, and the permission that each call requires. No I/O: `api` identifies the caller, and the
//! leader applies the job name patterns.

mod table;

pub use table::needs;

use ef_proto::error::{ErrorCode, Error};
use ef_proto::placement::fits;
use ef_tls::MemberRole;
use serde::{Deserialize, Serialize};

/// A user's role. Each role includes the permissions of those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Level {
    /// Can view jobs and workers.
    Viewer,
    /// Can submit, change and stop jobs. A job's SQL can read and write anything that the workers can reach.
    Operator,
    /// Can grant access to users and machines.
    Admin,
}

impl Level {
    pub fn name(self) -> &'static str {
        match self {
            Level::Viewer => "viewer",
            Level::Operator => "operator",
            Level::Admin => "admin",
        }
    }

    pub fn parse(text: &str) -> Option<Level> {
        [Level::Viewer, Level::Operator, Level::Admin].into_iter().find(|level| level.name() == text)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Right {
    /// The caller is not authenticated.
    Nobody,
    Person(Level),
    Member(MemberRole),
    /// Full access: this process, the owner of its data directory, or any caller if no login is required.
    Local,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Caller {
    pub name: String,
    pub right: Right,
    /// Name patterns of the jobs that the caller may see and change. Empty means all jobs.
    pub jobs: Vec<String>,
    /// The credential that authenticated the caller: its token's id, or the hash of its certificate's key.
    pub proof: String,
    /// The request id of this call, used in the log.
    pub call: String,
}

/// The error message for a caller without credentials. `efctl` replaces `URL` with the address.
pub const UNKNOWN: &str = "the caller is not known; log in with `efctl login URL`";

/// The caller name of a site's own reconciler, which applies the state that the parent coordinator requests.
pub const PARENT: &str = "the parent";

/// The permission that a call requires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Needs {
    Nothing,
    Level(Level),
    /// The operator role without job patterns, because the call affects all jobs.
    EveryJob,
    Member(MemberRole),
    /// The certificate of any worker or site of the cluster.
    Machine,
}

impl Caller {
    pub fn local(name: &str) -> Caller {
        Caller { name: name.into(), right: Right::Local, jobs: Vec::new(), proof: String::new(), call: String::new() }
    }

    /// The name of the caller's role. None if the caller is not authenticated.
    pub fn role(&self) -> Option<&'static str> {
        match self.right {
            Right::Nobody => None,
            Right::Person(level) => Some(level.name()),
            Right::Member(role) => Some(role.name()),
            Right::Local => Some(Level::Admin.name()),
        }
    }

    /// Whether a job with this name is visible to the caller.
    pub fn sees(&self, job: &str) -> bool {
        self.jobs.is_empty() || self.jobs.iter().any(|pattern| fits(pattern, job))
    }

    pub fn may(&self, needs: Needs) -> Result<(), Error> {
        let allowed = match (self.right, needs) {
            (_, Needs::Nothing) | (Right::Local, _) => true,
            (Right::Person(level), Needs::Level(least)) => level >= least,
            (Right::Person(level), Needs::EveryJob) => level >= Level::Operator && self.jobs.is_empty(),
            (Right::Member(role), Needs::Member(needed)) => role == needed,
            (Right::Member(role), Needs::Machine) => role != MemberRole::Coordinator,
            (Right::Nobody | Right::Member(_), _) | (Right::Person(_), Needs::Member(_) | Needs::Machine) => false,
        };
        if allowed {
            return Ok(());
        }
        let needed = match needs {
            Needs::Nothing => return Ok(()),
            Needs::Level(level) => format!("the role {}", level.name()),
            Needs::EveryJob => "the role operator for all jobs".into(),
            Needs::Member(role) => format!("the certificate of a {}", role.name()),
            Needs::Machine => "the certificate of a worker or a site".into(),
        };
        let who = match self.right {
            Right::Nobody => UNKNOWN.to_string(),
            Right::Person(level) if self.jobs.is_empty() => format!("`{}` is {}", self.name, level.name()),
            Right::Person(level) => {
                format!("`{}` is {} for jobs named {}", self.name, level.name(), self.jobs.join(", "))
            }
            Right::Member(role) => format!("`{}` is a {}", self.name, role.name()),
            Right::Local => return Ok(()),
        };
        Err(Error::new(ErrorCode::Denied, format!("this needs {needed}: {who}")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NEEDS: [Needs; 8] = [
        Needs::Nothing,
        Needs::Level(Level::Viewer),
        Needs::Level(Level::Operator),
        Needs::EveryJob,
        Needs::Level(Level::Admin),
        Needs::Member(MemberRole::Worker),
        Needs::Member(MemberRole::Site),
        Needs::Machine,
    ];

    fn caller(right: Right, jobs: &[&str]) -> Caller {
        Caller {
            name: "anna".into(),
            right,
            jobs: jobs.iter().map(|job| job.to_string()).collect(),
            proof: String::new(),
            call: "1".into(),
        }
    }

    #[test]
    fn each_caller_has_exactly_the_permissions_of_its_role() {
        for (who, allowed) in [
            (caller(Right::Nobody, &[]), "x......."),
            (caller(Right::Person(Level::Viewer), &[]), "xx......"),
            (caller(Right::Person(Level::Operator), &[]), "xxxx...."),
            (caller(Right::Person(Level::Operator), &["a/*"]), "xxx....."),
            (caller(Right::Person(Level::Admin), &[]), "xxxxx..."),
            (caller(Right::Member(MemberRole::Worker), &[]), "x....x.x"),
            (caller(Right::Member(MemberRole::Site), &[]), "x.....xx"),
            (Caller::local("local"), "xxxxxxxx"),
        ] {
            let found: String = NEEDS.iter().map(|needs| if who.may(*needs).is_ok() { 'x' } else { '.' }).collect();
            assert_eq!(found, allowed, "{who:?}");
        }
    }

    #[test]
    fn permission_table_matches_grpc_methods() {
        for method in ef_proto::wire::METHODS {
            // Only workers serve this method, to each other.
            let served = !method.starts_with("/edgeflow.exchange.");
            assert_eq!(
                needs(method).is_some(),
                served,
                "{method}: its row is missing in access/table.rs, or left over"
            );
        }
        let rows = table::CALLS.iter().flat_map(|(_, calls)| *calls);
        assert_eq!(rows.clone().find(|call| !ef_proto::wire::METHODS.contains(call)), None);
        assert_eq!(rows.count(), ef_proto::wire::METHODS.len() - 1, "a method has two rows");
        assert_eq!(needs("/edgeflow.control.v1.Control/Unheard"), None);
    }

    #[test]
    fn job_patterns_limit_visible_jobs() {
        let some = caller(Right::Person(Level::Operator), &["plant-a/*", "hot"]);
        assert!(some.sees("plant-a/pumps") && some.sees("hot") && !some.sees("plant-b/pumps") && !some.sees("hotter"));
        assert!(caller(Right::Person(Level::Viewer), &[]).sees("anything"));
    }
}
