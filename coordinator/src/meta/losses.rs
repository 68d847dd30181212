//! The counts of a job's lost rows as the decision log stores them. The ledger of losses computes them.

use ef_proto::checkpoint::LossCounts;
use ef_proto::counters::CounterValues;
use ef_proto::ids::Incarnation;
use serde::{Deserialize, Serialize};

/// What the subtasks of one failover region have lost since they were deployed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeploymentLosses {
    pub region: u32,
    pub incarnation: Incarnation,
    pub counts: CounterValues,
    /// The part of `counts` that a replay would not count again, such as missed polls of a Modbus device.
    pub unrepeated: CounterValues,
}

/// What a job had lost up to a checkpoint.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckpointLosses {
    pub total: LossCounts,
    /// The deployments that took the checkpoint, with their part of the total. Empty if another run took it.
    pub deployments: Vec<DeploymentLosses>,
}

/// What heartbeats and sites have reported about a job's losses, which may be more than its last checkpoint has.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ReportedLosses {
    /// The highest totals that this cluster's tasks have reached.
    pub highest: LossCounts,
    /// The deployments with losses that a replay would not count again.
    pub deployments: Vec<DeploymentLosses>,
    /// The last complete counts of the rows lost at sites, or deleted from send buffers.
    pub elsewhere: LossCounts,
}
