//! Features of EdgeFlow's own code that a small standalone binary may omit.
//!
//! Every build has all of them, except a build with the cargo feature `lean`, which has only those that are enabled
//! explicitly. Each feature is guarded by a constant condition, and the linker drops unreachable code. So its code is
//! compiled and linted in every build.

use crate::error::Error;

/// Whether this build can be a worker or a coordinator of a cluster.
pub const CLUSTER: bool = !cfg!(feature = "lean");

/// Whether this build may have a client for Kafka, Redis or HTTP. Without one, it parses only the formats that it can decode.
pub const CLIENTS: bool = CLUSTER || cfg!(feature = "clients");

/// Whether this build can run process table functions.
pub const PROCESS_FUNCTIONS: bool = CLUSTER || cfg!(feature = "wasm");

macro_rules! features {
    ($($variant:ident $feature:literal $what:literal;)+) => {
        /// An optional feature of EdgeFlow, which a small standalone binary may be built without.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Feature {
            $(#[doc = $what] $variant),+
        }

        impl Feature {
            pub const ALL: &[Feature] = &[$(Feature::$variant),+];

            pub const fn name(self) -> &'static str {
                match self {
                    $(Feature::$variant => $feature),+
                }
            }

            const fn what(self) -> &'static str {
                match self {
                    $(Feature::$variant => $what),+
                }
            }

            #[inline(always)]
            pub const fn is_built(self) -> bool {
                match self {
                    $(Feature::$variant => CLUSTER || cfg!(feature = $feature)),+
                }
            }
        }
    };
}

features! {
    Avro "avro" "the format Avro";
    Joins "joins" "joins";
    Learning "learning" "the registry of models, ML_LEARN and the metrics of models";
    Patterns "patterns" "MATCH_RECOGNIZE";
    Protobuf "protobuf" "the format Protobuf";
    Ranks "ranks" "OVER, Top-N and deduplication";
    Readings "readings" "time-series aggregates, RESAMPLE, statistics and the bit functions";
    Site "site" "bridges and the link to a parent coordinator";
    Telemetry "telemetry" "the formats influx, cbor, edgex, sparkplug and access-log";
    Tls "tls" "TLS to MQTT brokers";
    Trees "trees" "models";
    Zones "zones" "the rules of named time zones";
}

impl Feature {
    pub fn missing(self) -> Error {
        let what = self.what();
        let feature = self.name();
        Error::invalid(format!(
            "this binary's runtime lacks {what}; build the binary again with `efctl build --with {feature}`"
        ))
    }
}
