//! Looks up rows in Redis, many keys in one round trip: `MGET` for strings, and `EXISTS` and `HMGET` for hashes (in one
//! MULTI, because a key that expired between the two would become a row of NULLs).
//!
//! `MGET` returns the same for a key of another type as for a missing key. So the type of each missing key is checked,
//! in a second round trip.
//!
//! Each subtask has one connection. After a failure it reconnects for the next attempt.

use super::key::RedisKeyLayout;
use crate::error::{ErrorCode, Result};
use crate::lookup::rounds::{self, BatchLookupServer};
use crate::lookup::{LookupChannels, RawLookupValue};
use crate::net::redis::{RedisConnection, RedisDialler};
use crate::net::retry::AttemptError;
use crate::{ProcessingClock, SubtaskContext};
use ef_proto::connector::lookup::{RedisLookupMode, RedisLookupOptions};
use ef_proto::plan::LookupJoin;
use redis::{ErrorKind, RedisResult};

/// Number of type checks that are skipped after Redis has refused one.
const SKIPPED_CHECKS: u32 = 1000;

/// The client that looks up the rows of a lookup join in Redis.
struct Redis {
    dialler: RedisDialler,
    connection: Option<RedisConnection>,
    mode: RedisLookupMode,
    key: RedisKeyLayout,
    /// The hash fields to read.
    fields: Vec<String>,
    checks_to_skip: u32,
}

/// Validates the options, and returns the closure to run on the lookup thread.
pub(super) fn driver(
    options: &RedisLookupOptions,
    spec: &LookupJoin,
    place: &SubtaskContext,
    clock: ProcessingClock,
    driver: LookupChannels,
) -> Result<Box<dyn FnOnce() + Send>> {
    let redis = Redis {
        dialler: RedisDialler::new(&options.server, place)?,
        connection: None,
        mode: options.mode,
        key: RedisKeyLayout::new(
            &options.key_prefix,
            &options.key_separator,
            spec.keys.iter().map(|key| &key.field.ty),
        ),
        fields: spec.values().fields.iter().map(|field| field.name.clone()).collect(),
        checks_to_skip: 0,
    };
    Ok(rounds::run(redis, spec, place, clock, driver))
}

impl BatchLookupServer for Redis {
    fn ask(&mut self, keys: &[&[String]]) -> std::result::Result<Vec<RawLookupValue>, AttemptError> {
        let names: Vec<String> = keys.iter().map(|key| self.key.format(key)).collect();
        self.attempt(&names)
    }
}

impl Redis {
    /// Makes one attempt. A connection that has failed is not reused.
    fn attempt(&mut self, names: &[String]) -> std::result::Result<Vec<RawLookupValue>, AttemptError> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => self.dialler.connect()?,
        };
        let found = self.fetch(&mut connection, names).map_err(|error| self.dialler.sort(&error))?;

        if self.mode == RedisLookupMode::String && found.contains(&RawLookupValue::Missing) {
            let missing = names.iter().zip(&found).filter(|(_, raw)| **raw == RawLookupValue::Missing);
            self.check_types(&mut connection, missing.map(|(name, _)| name).collect())?;
        }

        self.connection = Some(connection);
        Ok(found)
    }

    fn check_types(
        &mut self,
        connection: &mut RedisConnection,
        names: Vec<&String>,
    ) -> std::result::Result<(), AttemptError> {
        if self.checks_to_skip > 0 {
            self.checks_to_skip -= 1;
            return Ok(());
        }

        let mut pipe = redis::pipe();
        for name in &names {
            pipe.cmd("TYPE").arg(name);
        }

        let types: Vec<String> = match pipe.query(connection) {
            Ok(types) => types,
            // The Redis user may lack permission for the `TYPE` command; then skip the check of the keys' types.
            Err(error) if matches!(error.kind(), ErrorKind::Server(_) | ErrorKind::Extension) => {
                self.checks_to_skip = SKIPPED_CHECKS;
                return Ok(());
            }
            Err(error) => return Err(self.dialler.sort(&error)),
        };

        match names.into_iter().zip(types).find(|(_, found)| !matches!(found.as_str(), "none" | "string")) {
            None => Ok(()),
            Some((name, found)) => {
                let expected = if found == "hash" { "'mode' = 'hash' or " } else { "" };
                let what = format!(
                    "key '{name}' is a {found}, not a string; expected {expected}another 'key.prefix'; to treat such \
                     keys as missing, deny the Redis user the command TYPE"
                );
                Err(self.dialler.never(ErrorCode::Invalid, what))
            }
        }
    }

    fn fetch(&self, connection: &mut RedisConnection, names: &[String]) -> RedisResult<Vec<RawLookupValue>> {
        match self.mode {
            RedisLookupMode::String => {
                let values: Vec<Option<Vec<u8>>> = redis::cmd("MGET").arg(names).query(connection)?;
                Ok(values
                    .into_iter()
                    .map(|value| value.map_or(RawLookupValue::Missing, RawLookupValue::Document))
                    .collect())
            }
            RedisLookupMode::Hash => {
                let mut pipe = redis::pipe();
                if !self.fields.is_empty() {
                    pipe.atomic();
                }

                for name in names {
                    pipe.cmd("EXISTS").arg(name);
                }

                if self.fields.is_empty() {
                    let there: Vec<bool> = pipe.query(connection)?;
                    let raw = |there| if there { RawLookupValue::Fields(vec![]) } else { RawLookupValue::Missing };
                    return Ok(there.into_iter().map(raw).collect());
                }

                for name in names {
                    pipe.cmd("HMGET").arg(name).arg(&self.fields);
                }

                let mut answers: Vec<redis::Value> = pipe.query(connection)?;
                let fields = answers.split_off(names.len().min(answers.len()));
                let pair = |(there, fields): (redis::Value, redis::Value)| {
                    let there: bool = redis::from_redis_value(there)?;
                    let fields: Vec<Option<Vec<u8>>> = redis::from_redis_value(fields)?;
                    Ok(if there { RawLookupValue::Fields(fields) } else { RawLookupValue::Missing })
                };
                answers.into_iter().zip(fields).map(pair).collect()
            }
        }
    }
}
