//! Fences the stale connections of a job. Rows without a commit mark are written again after a failure, so anything
//! that a stale connection might still write is older than the new rows.
//!
//! Connections are named `edgeflow:<job and operator>:<incarnation>:<subtask>`, where the incarnation is the run's number.

use super::session::{CallResult, PostgresCallError, PostgresSession};
use crate::SubtaskContext;
use crate::error::{Error, ErrorCode};
use ef_proto::keys::hash_bytes;
use std::time::Duration;

/// The identity of a sink subtask's connections to PostgreSQL, by which it finds the stale ones.
pub struct ConnectionFence {
    /// The part of the name that all connections of this sink operator share.
    family: String,
    incarnation: u64,
    subtask: u32,
}

impl ConnectionFence {
    pub fn new(place: &SubtaskContext) -> ConnectionFence {
        let family = format!("edgeflow:{:016x}:", hash_bytes(format!("{}/{}", place.job, place.operator).as_bytes()));
        ConnectionFence { family, incarnation: place.incarnation, subtask: place.index }
    }

    pub fn application_name(&self) -> String {
        format!("{}{}:{}", self.family, self.incarnation, self.subtask)
    }

    /// Whether the connection goes through a pooler. A pooler applies the name with SET, and not when it logs in.
    pub async fn is_pooled(&self, session: &PostgresSession) -> CallResult<bool> {
        let sql = "SELECT reset_val <> $1 FROM pg_settings WHERE name = 'application_name'";
        Ok(session.read(sql, &[self.application_name()]).await?.first().is_none_or(|row| row.get(0)))
    }

    /// Terminates the connections of earlier runs of the job, and older ones of this subtask. Fails if a later run is connected.
    pub async fn end_stale(&self, session: &PostgresSession, is_pooled: bool) -> CallResult<()> {
        const LOOKS: u32 = 100;
        let ConnectionFence { family, incarnation, subtask } = self;
        // An idle connection of a pool keeps the name of its last client, but does not belong to it.
        let in_use = if is_pooled { "xact_start IS NOT NULL" } else { "true" };

        let sql = format!(
            "SELECT count(CASE WHEN incarnation < {incarnation} OR incarnation = {incarnation} AND subtask = {subtask} \
                          THEN pg_terminate_backend(pid) END), \
                    max(CASE WHEN incarnation > {incarnation} THEN incarnation END) \
             FROM (SELECT pid, split_part(application_name, ':', 3)::bigint AS incarnation, \
                          split_part(application_name, ':', 4)::bigint AS subtask \
                   FROM pg_stat_activity WHERE application_name LIKE $1 AND pid <> pg_backend_pid() AND {in_use}) others"
        );

        for _ in 0..LOOKS {
            let found = session.read(&sql, &[format!("{family}%")]).await?;
            let ended: i64 = found[0].get(0);
            let newer: Option<i64> = found[0].get(1);
            if let Some(newer) = newer {
                let what = format!(
                    "deployment {newer} of this job already writes to this server, and this is the older deployment {incarnation}"
                );
                return Err(Error::new(ErrorCode::Conflict, what).into());
            }

            if ended == 0 {
                return Ok(());
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        Err(PostgresCallError::Io("connections of earlier deployments could not be terminated".into()))
    }
}
