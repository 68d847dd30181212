//! What this coordinator knows about the cluster's coordinators, for the API layer. `group` keeps it current.

use ef_proto::status::CoordinatorStatus;
use ef_proto::wire::generated::control::{CoordinatorHealth, ListCoordinatorsResponse};

/// The values of a listed coordinator's `role` and `state`.
pub const LEADER: &str = "LEADER";
pub const FOLLOWER: &str = "FOLLOWER";
pub const LEARNER: &str = "LEARNER";
pub const READY: &str = CoordinatorStatus::Ready.name();
pub const CATCHING_UP: &str = CoordinatorStatus::CatchingUp.name();
pub const UNREACHABLE: &str = CoordinatorStatus::Unreachable.name();
pub const UNHEALTHY: &str = CoordinatorStatus::Unhealthy.name();

/// After this many failed polls in a row, a coordinator counts as cut off from the state store.
pub const STORE_FAILURES_MAX: u32 = 2;
/// With less free space, the replicated log cannot take its largest entry.
const FREE_BYTES_MIN: u64 = 1 << 20;

/// Why the majority cannot count on a coordinator that still answers.
pub fn describe_fault(health: &CoordinatorHealth, now_ms: u64) -> Option<&'static str> {
    if health.disk_size_bytes > 0 && health.disk_free_bytes < FREE_BYTES_MIN {
        return Some("its disk is full");
    }
    (1..=now_ms).contains(&health.certificate_expires_at_ms).then_some("its certificate has expired")
}

/// Where requests are handled.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum LeaderRoute {
    /// This coordinator is the leader, or has no peers.
    #[default]
    Here,
    To {
        address: String,
        term: u64,
    },
    /// An election is in progress, or this coordinator is cut off from the majority.
    Unknown,
}

/// This coordinator's view of the cluster's coordinators.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct GroupSummary {
    pub route: LeaderRoute,
    /// Whether connections between coordinators use TLS.
    pub uses_tls: bool,
    /// The `HOST:PORT` of all coordinators, separated by commas. Empty if there has only ever been one.
    pub addresses: String,
    /// The `--name` flags of all coordinators.
    pub hosts: Vec<String>,
    pub listing: ListCoordinatorsResponse,
    /// Why the copy of the cluster's metadata in the state store is out of date.
    pub copy_failure: Option<String>,
    /// The last audited change in the newest copy that this coordinator has written. None if it writes no copies.
    pub copied_audit_index: Option<u64>,
}

impl GroupSummary {
    /// Whether this coordinator follows a leader and has applied nearly all committed entries.
    pub fn is_ready_follower(&self) -> bool {
        let own = self.listing.coordinators.iter().filter(|listed| listed.name == self.listing.answered_by);
        matches!(self.route, LeaderRoute::To { .. })
            && own.into_iter().any(|own| own.role == FOLLOWER && own.state == READY)
    }
}
