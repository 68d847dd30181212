//! The settings of the leader's state machine. They do not change while the process runs.

use crate::meta::access::SharedToken;
use ef_proto::placement::Tier;
use std::collections::BTreeMap;

/// The metrics of an idle job are at most this old.
const IDLE_METRICS_INTERVAL_MS: u64 = 5_000;

/// The settings of the coordinator's state machine: timeouts, the checkpoint location, and this coordinator's tier and
/// site.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaderConfig {
    pub heartbeat_interval_ms: u64,
    /// A worker that reports nothing for this long counts as lost.
    pub heartbeat_timeout_ms: u64,
    /// The directory or URL for checkpoints, and for savepoints that are taken without a directory.
    pub state: String,
    /// This coordinator's tier, such as gateway or cloud.
    pub tier: Tier,
    /// The name by which the parent coordinator knows this one. Empty if there is no parent.
    pub site: String,
    /// The labels by which SQL selects this site.
    pub labels: BTreeMap<String, String>,
    /// The site name that plans and messages show for tables read in this cluster. It equals `site`, except that a
    /// coordinator without a parent uses its `--site` flag.
    pub rows_site: String,
    /// Set for `efctl run`, where this process runs a single job. Failure messages then name no worker, and after the
    /// job ends, connectors keep their state in external systems for the next start.
    pub alone: bool,
    /// Enables a deliberate bug that the simulation tests must detect: when a failover region is redeployed, its old
    /// tasks are not cancelled, and receive all commands meant for the new ones.
    pub skip_fence: bool,
    /// Enables a deliberate bug that the simulation tests must detect: a new leader reuses checkpoint ids (epochs).
    pub reuse_epoch: bool,
    /// The highest feature level that this process supports. Tests lower it to imitate an older version.
    pub feature_level: u32,
    /// The tokens that `--access-secrets` stand for.
    pub shared_tokens: Vec<SharedToken>,
}

impl LeaderConfig {
    /// The settings of a coordinator in the cloud, which has no parent.
    pub fn new(state: impl Into<String>) -> LeaderConfig {
        LeaderConfig {
            heartbeat_interval_ms: 1_000,
            heartbeat_timeout_ms: 10_000,
            state: state.into(),
            tier: Tier::Cloud,
            site: String::new(),
            labels: BTreeMap::new(),
            rows_site: String::new(),
            alone: false,
            skip_fence: false,
            reuse_epoch: false,
            feature_level: crate::meta::group::FEATURE_LEVEL,
            shared_tokens: Vec::new(),
        }
    }

    /// Whether this process runs only the job of one SQL file, and resumes it at its next start.
    pub(super) fn is_single_job_process(&self) -> bool {
        self.alone
    }

    /// For how many heartbeats in a row a worker may omit an idle deployment. Rates expire with the heartbeat timeout.
    pub(super) fn count_omittable_heartbeats(&self) -> u32 {
        let interval_ms = IDLE_METRICS_INTERVAL_MS.min(self.heartbeat_timeout_ms / 2);
        (interval_ms / self.heartbeat_interval_ms.max(1)).saturating_sub(1) as u32
    }

    /// Whether this coordinator is itself a site of another one.
    pub(super) fn has_parent(&self) -> bool {
        !self.site.is_empty()
    }
}
