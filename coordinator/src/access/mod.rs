//! Authorization: the kinds of API callers, and the permission that each call requires. No I/O: `api` identifies the
//! caller, and the leader restricts it to the jobs that match its job name patterns.

mod table;

pub use table::needs;

use ef_proto::error::{Error, ErrorCode};
use ef_proto::placement::fits;
use ef_tls::MemberRole;
use serde::{Deserialize, Serialize};

/// The role of an API user, which determines what the user may do. Each role includes the permissions of those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum UserRole {
    /// Can view jobs and workers.
    Viewer,
    /// Can submit, change and stop jobs. A job's SQL can read and write anything that the workers can reach.
    Operator,
    /// Can grant access to users and machines.
    Admin,
}

impl UserRole {
    pub fn name(self) -> &'static str {
        match self {
            UserRole::Viewer => "viewer",
            UserRole::Operator => "operator",
            UserRole::Admin => "admin",
        }
    }

    pub fn parse(text: &str) -> Option<UserRole> {
        [UserRole::Viewer, UserRole::Operator, UserRole::Admin].into_iter().find(|level| level.name() == text)
    }
}

/// The kind of an API caller: a user with a role, a worker or site of the cluster, or a local caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallerRole {
    /// The caller is not authenticated.
    Nobody,
    Person(UserRole),
    Member(MemberRole),
    /// Full access: this process, the owner of its data directory, or a caller that needs no login.
    Local,
}

/// The identity and permissions of the user, machine or process that made an API call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ApiCaller {
    pub name: String,
    pub right: CallerRole,
    /// Name patterns of the jobs that the caller may see and change. Empty means all jobs.
    pub jobs: Vec<String>,
    /// The credential that authenticated the caller: its token's id, or the hash of its certificate's key.
    pub proof: String,
    /// The request id of this call, used in the log.
    pub call: String,
    /// Identifies all attempts of one change. Empty if the caller has sent no idempotency key.
    pub idempotency_key: String,
}

/// The error message for a caller without credentials. `efctl` replaces `URL` with the address.
pub const UNKNOWN: &str = "the caller is not known; log in with `efctl login URL`";

/// The caller name that a site uses when it submits or changes a job on behalf of its parent coordinator.
pub const PARENT: &str = "the parent";

/// The permission that an API call requires of its caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequiredPermission {
    Nothing,
    Level(UserRole),
    /// Requires the operator role with access to all jobs, because the call affects all of them.
    EveryJob,
    Member(MemberRole),
    /// Requires the certificate of a worker or site of the cluster.
    Machine,
}

impl ApiCaller {
    pub fn local(name: &str) -> ApiCaller {
        ApiCaller {
            name: name.into(),
            right: CallerRole::Local,
            jobs: Vec::new(),
            proof: String::new(),
            call: String::new(),
            idempotency_key: String::new(),
        }
    }

    /// The name of the caller's role. None if the caller is not authenticated.
    pub fn role(&self) -> Option<&'static str> {
        match self.right {
            CallerRole::Nobody => None,
            CallerRole::Person(level) => Some(level.name()),
            CallerRole::Member(role) => Some(role.name()),
            CallerRole::Local => Some(UserRole::Admin.name()),
        }
    }

    /// Whether a job with this name is visible to the caller.
    pub fn sees(&self, job: &str) -> bool {
        self.jobs.is_empty() || self.jobs.iter().any(|pattern| fits(pattern, job))
    }

    pub fn may(&self, needs: RequiredPermission) -> Result<(), Error> {
        let allowed = match (self.right, needs) {
            (_, RequiredPermission::Nothing) | (CallerRole::Local, _) => true,
            (CallerRole::Person(level), RequiredPermission::Level(least)) => level >= least,
            (CallerRole::Person(level), RequiredPermission::EveryJob) => {
                level >= UserRole::Operator && self.jobs.is_empty()
            }
            (CallerRole::Member(role), RequiredPermission::Member(needed)) => role == needed,
            (CallerRole::Member(role), RequiredPermission::Machine) => role != MemberRole::Coordinator,
            (CallerRole::Nobody | CallerRole::Member(_), _)
            | (CallerRole::Person(_), RequiredPermission::Member(_) | RequiredPermission::Machine) => false,
        };

        if allowed {
            return Ok(());
        }

        let needed = match needs {
            RequiredPermission::Nothing => return Ok(()),
            RequiredPermission::Level(level) => format!("the role {}", level.name()),
            RequiredPermission::EveryJob => "the role operator for all jobs".into(),
            RequiredPermission::Member(role) => format!("the certificate of a {}", role.name()),
            RequiredPermission::Machine => "the certificate of a worker or a site".into(),
        };

        let who = match self.right {
            CallerRole::Nobody => UNKNOWN.to_string(),
            CallerRole::Person(level) if self.jobs.is_empty() => format!("`{}` is {}", self.name, level.name()),
            CallerRole::Person(level) => {
                format!("`{}` is {} for jobs named {}", self.name, level.name(), self.jobs.join(", "))
            }
            CallerRole::Member(role) => format!("`{}` is a {}", self.name, role.name()),
            CallerRole::Local => return Ok(()),
        };
        Err(Error::new(ErrorCode::Denied, format!("permission denied; this needs {needed}: {who}")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NEEDS: [RequiredPermission; 8] = [
        RequiredPermission::Nothing,
        RequiredPermission::Level(UserRole::Viewer),
        RequiredPermission::Level(UserRole::Operator),
        RequiredPermission::EveryJob,
        RequiredPermission::Level(UserRole::Admin),
        RequiredPermission::Member(MemberRole::Worker),
        RequiredPermission::Member(MemberRole::Site),
        RequiredPermission::Machine,
    ];

    fn caller(right: CallerRole, jobs: &[&str]) -> ApiCaller {
        ApiCaller {
            name: "anna".into(),
            right,
            jobs: jobs.iter().map(|job| job.to_string()).collect(),
            proof: String::new(),
            ..ApiCaller::local("")
        }
    }

    #[test]
    fn each_caller_has_exactly_the_permissions_of_its_role() {
        for (who, allowed) in [
            (caller(CallerRole::Nobody, &[]), "x......."),
            (caller(CallerRole::Person(UserRole::Viewer), &[]), "xx......"),
            (caller(CallerRole::Person(UserRole::Operator), &[]), "xxxx...."),
            (caller(CallerRole::Person(UserRole::Operator), &["a/*"]), "xxx....."),
            (caller(CallerRole::Person(UserRole::Admin), &[]), "xxxxx..."),
            (caller(CallerRole::Member(MemberRole::Worker), &[]), "x....x.x"),
            (caller(CallerRole::Member(MemberRole::Site), &[]), "x.....xx"),
            (ApiCaller::local("local"), "xxxxxxxx"),
        ] {
            let found: String = NEEDS.iter().map(|needs| if who.may(*needs).is_ok() { 'x' } else { '.' }).collect();
            assert_eq!(found, allowed, "{who:?}");
        }
    }

    #[test]
    fn permission_table_matches_grpc_methods() {
        for method in ef_proto::wire::METHODS {
            // The gRPC methods for exchanging rows are not served by the coordinator: workers call them on each other.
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
        let some = caller(CallerRole::Person(UserRole::Operator), &["plant-a/*", "hot"]);
        assert!(some.sees("plant-a/pumps") && some.sees("hot") && !some.sees("plant-b/pumps") && !some.sees("hotter"));
        assert!(caller(CallerRole::Person(UserRole::Viewer), &[]).sees("anything"));
    }
}
