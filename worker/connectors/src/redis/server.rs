//! The sink's connection to one Redis server. It is opened on demand and reopened when it breaks, and then fences the
//! sink's earlier connections.

use super::command;
use super::fencing::{RedisClientName, rivals};
use super::pending::RedisCommandBatch;
use crate::delivery::{DeliveryClient, DeliveryOutcome};
use crate::error::{ErrorCode, Result};
use crate::net::redis::{RedisConnection, RedisDialler, RedisServerError};
use crate::net::retry::AttemptError;
use crate::{RejectedRows, SubtaskContext};
use ef_proto::connector::RedisServerOptions;
use ef_proto::keys::hash_bytes;
use redis::{ErrorKind, RedisError, Value};
use std::borrow::Cow;
use std::ops::Range;

/// The Redis sink's connection, which reconnects on demand and kills the sink's stale connections.
pub struct RedisSinkClient {
    dialler: RedisDialler,
    name: RedisClientName,
    connection: Option<RedisConnection>,
    /// The Redis server does not permit killing stale connections, and the warning about it was already logged.
    unfenced: bool,
    rejected: RejectedRows,
}

impl From<AttemptError> for DeliveryOutcome {
    fn from(attempt_error: AttemptError) -> DeliveryOutcome {
        match attempt_error {
            AttemptError::Later(why) => DeliveryOutcome::Retry { why, after_ms: None },
            AttemptError::Never(error) => DeliveryOutcome::Failed(error),
        }
    }
}

impl RedisSinkClient {
    /// Creates the client without connecting, so a server that is unreachable at the start is waited for. Fails if a
    /// secret is missing.
    pub fn new(
        options: &RedisServerOptions,
        rejected: RejectedRows,
        place: &SubtaskContext,
    ) -> Result<RedisSinkClient> {
        Ok(RedisSinkClient {
            dialler: RedisDialler::new(options, place)?,
            name: RedisClientName {
                family: hash_bytes(format!("{}/{}", place.job, place.operator).as_bytes()),
                incarnation: place.incarnation,
                subtask: place.index,
            },
            connection: None,
            unfenced: false,
            rejected,
        })
    }

    fn deliver(&mut self, batch: &RedisCommandBatch) -> std::result::Result<(), AttemptError> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => {
                let mut connection = self.dialler.connect()?;
                self.fence(&mut connection)?;
                connection
            }
        };

        let answers = exchange(&mut connection, batch).map_err(|error| self.dialler.later(error))?;
        // Rows are rejected only by an attempt without other errors, so that a retry does not count them again.
        let others = answers.iter().filter(|(_, refusal)| !refusal.is_wrong_type());
        let Some((at, refusal)) = others.min_by_key(|(_, refusal)| refusal.passes()) else {
            self.connection = Some(connection);
            return self.reject(batch, &answers).map_err(AttemptError::Never);
        };

        let what = describe(&command::parse(&batch.commands).nth(*at).unwrap_or_default(), refusal);
        if refusal.passes() {
            // Retry on a new connection, which may reach the new primary: a demoted primary will not be promoted again soon.
            return Err(self.dialler.later(what));
        }
        Err(self.dialler.never(refusal.code(), what))
    }

    /// Reports the rows whose commands were refused. `refusals` are in the order of the commands.
    fn reject(&self, batch: &RedisCommandBatch, refusals: &[(usize, RedisServerError)]) -> Result<()> {
        let mut commands = command::parse(&batch.commands).enumerate();
        for (refused, refusal) in refusals {
            let words = commands.find(|(at, _)| at == refused).map(|(_, words)| words).unwrap_or_default();
            // An HDEL is followed by the HSET of the same row, which is refused too.
            if words.first().is_some_and(|name| name != "HDEL") {
                let raw = serde_json::to_vec(&words).expect("strings are JSON");
                self.rejected.reject(&raw, &self.dialler.with_server(describe(&words, refusal)))?;
            }
        }
        Ok(())
    }

    /// Kills stale connections before this one writes.
    fn fence(&mut self, connection: &mut RedisConnection) -> std::result::Result<(), AttemptError> {
        match self.end_rivals(connection) {
            Ok(None) => Ok(()),
            Ok(Some(newer)) => Err(self.dialler.never(
                ErrorCode::Conflict,
                format!(
                    "deployment {newer} of this job already writes to this server, and this is the older \
                 deployment {}",
                    self.name.incarnation
                ),
            )),
            Err(error) => {
                let code = error.code().unwrap_or_default().to_owned();
                let may_not = matches!(error.kind(), ErrorKind::Server(_)) && matches!(code.as_str(), "NOPERM" | "ERR");
                if !may_not {
                    return Err(self.dialler.sort(&error));
                }
                if !std::mem::replace(&mut self.unfenced, true) {
                    let what = format!("Redis connections of this job's earlier deployments cannot be closed: {error}");
                    tracing::warn!("{}", self.dialler.with_server(what));
                }
                Ok(())
            }
        }
    }

    /// Kills the stale connections. If a newer run of the job writes to this server, returns that run's number instead.
    fn end_rivals(&self, connection: &mut RedisConnection) -> std::result::Result<Option<u64>, RedisError> {
        redis::cmd("CLIENT").arg("SETNAME").arg(self.name.to_string()).exec(connection)?;
        let own: u64 = redis::cmd("CLIENT").arg("ID").query(connection)?;
        let list: String = redis::cmd("CLIENT").arg("LIST").query(connection)?;
        let found = rivals(&list, &self.name, own);
        if found.newer.is_none() {
            for id in found.past {
                redis::cmd("CLIENT").arg("KILL").arg("ID").arg(id).exec(connection)?;
            }
        }
        Ok(found.newer)
    }
}

impl DeliveryClient for RedisSinkClient {
    type Parcel = RedisCommandBatch;

    fn carry(&mut self, batch: &mut RedisCommandBatch) -> DeliveryOutcome {
        self.deliver(batch).map_or_else(DeliveryOutcome::from, |()| DeliveryOutcome::Delivered)
    }
}

/// Describes an error reply by the name and the key of its command.
fn describe(words: &[Cow<'_, str>], refusal: &RedisServerError) -> String {
    let word = |at: usize| words.get(at).map_or("", |word| word.as_ref());
    format!("{} of key `{}`: {refusal}", word(0), word(1))
}

/// Sends all commands and reads all replies. Returns the error replies with their positions. Err: the connection is no
/// longer usable.
fn exchange(
    connection: &mut RedisConnection,
    batch: &RedisCommandBatch,
) -> std::result::Result<Vec<(usize, RedisServerError)>, RedisError> {
    let mut refusals: Vec<(usize, RedisServerError)> = Vec::new();
    let mut next_command = 0;
    let mut next_byte = 0;

    // The key may have changed since its type was read, so the reply to the write decides whether it gets the TTL.
    for (position, bytes) in find_expiries_of_other_types(connection, &batch.commands)? {
        refusals.extend(send_commands(connection, &batch.commands[next_byte..bytes.start], next_command..position)?);

        let is_write_refused = refusals.last().is_some_and(|(refused, _)| refused + 1 == position);
        next_command = position + usize::from(is_write_refused);
        next_byte = if is_write_refused { bytes.end } else { bytes.start };
    }

    refusals.extend(send_commands(connection, &batch.commands[next_byte..], next_command..batch.count)?);
    Ok(refusals)
}

/// Returns the position and the byte range of each `PEXPIRE` whose key has another type than the preceding write needs.
/// Redis would run it although it refuses the write, and so delete another application's key.
///
/// The types are read in advance because a script needs more permissions, and because a key could expire with its new
/// row if its `PEXPIRE` waited for the replies to the batch. Nothing is found if the user may not run `TYPE`.
fn find_expiries_of_other_types(
    connection: &mut RedisConnection,
    commands: &[u8],
) -> std::result::Result<Vec<(usize, Range<usize>)>, RedisError> {
    let mut requests = Vec::new();
    let mut expiries = Vec::new();
    let mut written_type = "";
    for (position, encoded) in command::split(commands).enumerate() {
        match encoded.name {
            b"HSET" => written_type = "hash",
            b"XADD" => written_type = "stream",
            b"PEXPIRE" => {
                command::begin(&mut requests, 2);
                command::word(&mut requests, b"TYPE");
                command::word(&mut requests, encoded.key);
                expiries.push((position, encoded.range, written_type));
            }
            _ => {}
        }
    }
    if !requests.is_empty() {
        connection.send_commands(&requests)?;
    }

    let mut found = Vec::new();
    for (position, bytes, written_type) in expiries {
        if let Value::SimpleString(key_type) = connection.receive_reply()?
            && key_type != "none"
            && key_type != written_type
        {
            found.push((position, bytes));
        }
    }
    Ok(found)
}

/// Sends the commands at these positions of a batch, and returns their error replies.
fn send_commands(
    connection: &mut RedisConnection,
    commands: &[u8],
    positions: Range<usize>,
) -> std::result::Result<Vec<(usize, RedisServerError)>, RedisError> {
    if !positions.is_empty() {
        connection.send_commands(commands)?;
    }
    let mut refusals = Vec::new();
    for at in positions {
        if let Value::ServerError(error) = connection.receive_reply()? {
            refusals.push((at, RedisServerError::from(&error)));
        }
    }
    Ok(refusals)
}

#[cfg(test)]
mod tests;
