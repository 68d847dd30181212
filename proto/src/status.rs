//! The states that API messages and site reports carry by name, as enums.
//!
//! A message keeps its string, so that a state from a newer peer is still shown and relayed unchanged. Code decides by
//! the message's `status()`, for which such a state is `Unrecognized`.

use crate::wire::generated::{access, control};

/// Defines an enum with the names of its values, and `status()` for the messages whose field `state` holds one.
macro_rules! status_enum {
    ($(#[$doc:meta])* $name:ident in [$($message:ty),*] { $($(#[$note:meta])* $variant:ident = $text:literal,)* }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum $name {
            $($(#[$note])* $variant,)*
            /// An empty name, or one that this version does not know.
            Unrecognized,
        }

        impl $name {
            pub fn parse(name: &str) -> $name {
                match name {
                    $($text => $name::$variant,)*
                    _ => $name::Unrecognized,
                }
            }

            /// The name in messages. Empty for `Unrecognized`.
            pub const fn name(self) -> &'static str {
                match self {
                    $($name::$variant => $text,)*
                    $name::Unrecognized => "",
                }
            }
        }

        $(impl $message {
            // Hidden, because applications reach the messages through `ef_client`, and the enums may grow.
            #[doc(hidden)]
            pub fn status(&self) -> $name {
                $name::parse(&self.state)
            }
        })*
    };
}

status_enum! {
    /// The state of a job, or of its part at a site. It has more values than the stored `JobState`.
    JobStatus in [control::Job, control::JobRow, control::SiteJob] {
        Pending = "PENDING",
        Deploying = "DEPLOYING",
        Running = "RUNNING",
        Restarting = "RESTARTING",
        Stopping = "STOPPING",
        /// The job is paused at a site, which keeps its state.
        Stopped = "STOPPED",
        Cancelling = "CANCELLING",
        Finished = "FINISHED",
        Cancelled = "CANCELLED",
        Failed = "FAILED",
    }
}

impl JobStatus {
    pub fn has_ended(self) -> bool {
        matches!(self, JobStatus::Finished | JobStatus::Cancelled | JobStatus::Failed)
    }
}

status_enum! {
    /// The progress of replacing a job's SQL.
    RevisionStatus in [control::Replacement] {
        Waiting = "WAITING",
        Starting = "STARTING",
        Running = "RUNNING",
        Aborted = "GIVEN_UP",
    }
}

status_enum! {
    /// The state of a checkpoint.
    CheckpointStatus in [control::Checkpoint] {
        InProgress = "IN_PROGRESS",
        Completed = "COMPLETED",
        Failed = "FAILED",
    }
}

status_enum! {
    /// The state of a savepoint.
    SavepointStatus in [control::Savepoint] {
        InProgress = "IN_PROGRESS",
        Completed = "COMPLETED",
        Failed = "FAILED",
        Disposing = "DISPOSING",
        Disposed = "DISPOSED",
    }
}

status_enum! {
    /// Whether a worker is connected.
    WorkerStatus in [control::Worker] {
        Ready = "READY",
        Lost = "LOST",
    }
}

status_enum! {
    /// The state of a site's connection.
    SiteStatus in [control::Site] {
        Connected = "CONNECTED",
        /// The site is connected, but its heartbeats are overdue.
        Silent = "SILENT",
        /// Several processes connect under this name.
        Cloned = "CLONED",
        Offline = "AWAY",
        /// The site connects through another site, which does not report.
        Unknown = "UNKNOWN",
    }
}

status_enum! {
    /// The health of one of a cluster's coordinators.
    CoordinatorStatus in [] {
        Ready = "READY",
        CatchingUp = "CATCHING_UP",
        Unreachable = "UNREACHABLE",
        Unhealthy = "UNHEALTHY",
    }
}

status_enum! {
    /// Whether a token, or the certificate of a worker or site, is still accepted.
    CredentialStatus in [access::Token, access::Member] {
        Valid = "VALID",
        Used = "USED",
        Expired = "EXPIRED",
        Revoked = "REVOKED",
    }
}

status_enum! {
    /// Whether a job uses the version of an ML model that it should.
    ModelUseStatus in [control::ModelUse] {
        Current = "CURRENT",
        Switching = "SWITCHING",
        Waiting = "WAITING",
        Refused = "REFUSED",
        Offline = "AWAY",
    }
}

status_enum! {
    /// The state of an upgrade of sites.
    UpgradeStatus in [control::SiteUpgrade] {
        Running = "RUNNING",
        Done = "DONE",
        Halted = "HALTED",
        Cancelled = "CANCELLED",
    }
}

status_enum! {
    /// The stage that one site has reached in an upgrade.
    SiteUpgradeStatus in [] {
        Pending = "PENDING",
        Admitted = "ADMITTED",
        Downloading = "DOWNLOADING",
        Trial = "TRIAL",
        Done = "DONE",
        Deferred = "DEFERRED",
        Failed = "FAILED",
    }
}
