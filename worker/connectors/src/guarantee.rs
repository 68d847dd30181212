//! The delivery guarantees that connectors declare. `efctl explain` combines them along each path of a job, the manual lists
//! them, and the contract suite checks them against real servers.

mod paths;

pub use paths::list_paths;

use crate::connector::TableUse;
use ef_proto::connector::SinkGuarantee;
use ef_proto::features::CLUSTER;

/// The delivery guarantee of a source or sink with certain options.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Guarantee {
    pub table_use: TableUse,
    pub level: SinkGuarantee,
    /// The options and circumstances to which it applies.
    pub condition: &'static str,
    /// How to get a stronger guarantee. Empty: there is no way, or no need.
    pub remedy: &'static str,
}

impl Guarantee {
    pub const fn source(level: SinkGuarantee, condition: &'static str) -> Guarantee {
        Guarantee { table_use: TableUse::Read, level, condition: keep_if_shown(condition), remedy: "" }
    }

    pub const fn sink(level: SinkGuarantee, condition: &'static str) -> Guarantee {
        Guarantee { table_use: TableUse::Written, ..Guarantee::source(level, condition) }
    }

    pub const fn with_remedy(self, remedy: &'static str) -> Guarantee {
        Guarantee { remedy: keep_if_shown(remedy), ..self }
    }
}

/// A standalone binary never shows these explanations.
const fn keep_if_shown(text: &'static str) -> &'static str {
    if CLUSTER { text } else { "" }
}
