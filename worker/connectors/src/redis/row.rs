//! Encodes a row as Redis commands.

use super::command::{begin, word};
use super::key::RedisKeyLayout;
use super::pending::RedisCommandBuffer;
use crate::error::{Error, Result};
use crate::format::encode::text::PlainTextFormatter;
use crate::format::encode::view::TypedColumnView;
use crate::format::encode::{RowEncoder, encoder, row_kinds};
use arrow_array::RecordBatch;
use ef_proto::connector::{RedisMode, RedisSinkOptions, TableFormat};
use ef_proto::schema::{RowKind, Schema};

/// Encodes a row as Redis commands that write a string, hash, stream entry or message.
pub struct RedisRowEncoder {
    mode: RedisMode,
    texts: PlainTextFormatter,
    key: RedisKeyLayout,
    key_columns: Vec<usize>,
    /// The columns that are written as fields, with their names.
    fields: Vec<(usize, Vec<u8>)>,
    encoder: Option<Box<dyn RowEncoder>>,
    /// The time to live, as the argument of `PX`.
    ttl_ms: Option<Vec<u8>>,
    maxlen: Option<Vec<u8>>,
    changelog: bool,
    scratch: Scratch,
}

/// Buffers for encoding one row as Redis commands, reused between rows.
#[derive(Default)]
struct Scratch {
    key: Vec<u8>,
    value: Vec<u8>,
    /// The byte range of each field's value in the row's buffer; None: the value is NULL.
    values: Vec<Option<std::ops::Range<usize>>>,
}

/// A batch of rows that is prepared for encoding as Redis commands: its columns, row kinds and encoded values.
pub struct PreparedRedisRows<'a> {
    views: Vec<TypedColumnView<'a>>,
    kinds: Option<Vec<RowKind>>,
    /// Encoded rows, and where each ends.
    encoded: Vec<u8>,
    ends: Vec<usize>,
}

impl PreparedRedisRows<'_> {
    pub fn kind(&self, row: usize) -> RowKind {
        self.kinds.as_ref().map_or(RowKind::Insert, |kinds| kinds[row])
    }

    fn encoded(&self, row: usize) -> &[u8] {
        let start = if row == 0 { 0 } else { self.ends[row - 1] };
        &self.encoded[start..self.ends[row]]
    }
}

impl RedisRowEncoder {
    /// `schema` excludes the row-kind column `_op`; `keys`: the columns by which the sink upserts.
    pub fn new(
        options: &RedisSinkOptions,
        format: Option<&TableFormat>,
        schema: &Schema,
        keys: &[usize],
        changelog: bool,
    ) -> Result<RedisRowEncoder> {
        let key_columns = match options.key {
            Some(_) => Vec::new(),
            None if options.key_from_primary_key => options.primary_key.clone(),
            None => keys.to_vec(),
        };
        let prefix = format!("{}{}", options.key_prefix, options.key.as_deref().unwrap_or_default());
        let key =
            RedisKeyLayout::new(&prefix, &options.key_separator, key_columns.iter().map(|at| &schema.fields[*at].ty));

        // A stream entry holds the whole row; the other modes omit the columns that are in the Redis key.
        let keys = if options.mode.upserts() { keys } else { options.primary_key.as_slice() };
        let is_field = |at: usize| options.mode == RedisMode::Stream || !keys.contains(&at);
        let fields = schema.fields.iter().enumerate().filter(|(at, _)| is_field(*at));
        if options.mode == RedisMode::Pubsub && format.is_none() && fields.clone().count() > 1 {
            let what = "a Redis message without a 'format' would join several columns without a separator; replace the job, so \
                        that its PRIMARY KEY names the channel";
            return Err(Error::invalid(what));
        }

        Ok(RedisRowEncoder {
            mode: options.mode,
            texts: PlainTextFormatter::new(schema),
            key,
            key_columns,
            fields: fields.map(|(at, field)| (at, field.name.clone().into_bytes())).collect(),
            encoder: format.map(|format| encoder(format, schema, false)).transpose()?,
            ttl_ms: options.ttl_ms.map(|ms| ms.to_string().into_bytes()),
            maxlen: options.stream_maxlen.map(|count| count.to_string().into_bytes()),
            changelog,
            scratch: Scratch::default(),
        })
    }

    pub fn prepare<'a>(&mut self, batch: &'a RecordBatch) -> Result<PreparedRedisRows<'a>> {
        let mut encoded = Vec::new();
        let mut ends = Vec::new();
        if let Some(encoder) = &mut self.encoder {
            encoder.encode_rows(batch, &mut encoded, &mut ends)?;
        }
        let kinds = if self.changelog { Some(row_kinds(batch)?) } else { None };
        Ok(PreparedRedisRows { views: self.texts.views(batch)?, kinds, encoded, ends })
    }

    /// Appends a row's commands. -U deletes the row as -D does: its +U follows in the same batch, unless a filter has dropped it.
    /// Err: why Redis cannot store the row.
    pub fn put(
        &mut self,
        batch: &PreparedRedisRows<'_>,
        row: usize,
        into: &mut RedisCommandBuffer,
    ) -> std::result::Result<(), &'static str> {
        let RedisRowEncoder { key, key_columns, texts, scratch, .. } = self;
        key.write(&mut scratch.key, |index, out| texts.write(&batch.views, key_columns[index], row, out));

        if batch.kind(row).retracts() {
            into.add(&scratch.key, |out| delete(out, &scratch.key));
            return Ok(());
        }

        match self.mode {
            RedisMode::String | RedisMode::Pubsub => self.put_value(batch, row, into),
            RedisMode::Hash => self.put_hash(batch, row, into),
            RedisMode::Stream => return self.put_entry(batch, row, into),
        }
        Ok(())
    }

    /// Writes a string or a message. For NULL the string's key is deleted, and the message is empty.
    fn put_value(&mut self, batch: &PreparedRedisRows<'_>, row: usize, into: &mut RedisCommandBuffer) {
        let Scratch { key, value, .. } = &mut self.scratch;
        let mut null = false;
        let value: &[u8] = if self.encoder.is_some() {
            batch.encoded(row)
        } else {
            value.clear();
            for (column, _) in &self.fields {
                null = batch.views[*column].is_null(row);
                self.texts.write(&batch.views, *column, row, value);
            }
            value
        };

        let mode = self.mode;
        let ttl_ms = self.ttl_ms.as_deref();
        into.add(key, |out| match (mode, ttl_ms) {
            (RedisMode::Pubsub, _) => command(out, &[b"PUBLISH", key, value]),
            _ if null => delete(out, key),
            (_, Some(ms)) => command(out, &[b"SET", key, value, b"PX", ms]),
            (_, None) => command(out, &[b"SET", key, value]),
        });
    }

    fn take_values(&mut self, batch: &PreparedRedisRows<'_>, row: usize) {
        let Scratch { value, values, .. } = &mut self.scratch;
        value.clear();
        values.clear();
        for (column, _) in &self.fields {
            let start = value.len();
            self.texts.write(&batch.views, *column, row, value);
            values.push((!batch.views[*column].is_null(row)).then_some(start..value.len()));
        }
    }

    /// NULL columns have no field, so the fields that an earlier row set for them are deleted. That happens first, so
    /// that the hash never holds new values beside stale ones.
    fn put_hash(&mut self, batch: &PreparedRedisRows<'_>, row: usize, into: &mut RedisCommandBuffer) {
        self.take_values(batch, row);
        let RedisRowEncoder { fields, ttl_ms, scratch: Scratch { key, value, values }, .. } = self;
        let nulls = values.iter().filter(|value| value.is_none()).count();
        into.add(key, |out| {
            if nulls == values.len() {
                return delete(out, key);
            }

            let mut commands = 1;
            if nulls > 0 {
                begin(out, 2 + nulls);
                word(out, b"HDEL");
                word(out, key);
                let missing = fields.iter().zip(&*values).filter(|(_, value)| value.is_none());
                missing.for_each(|((_, name), _)| word(out, name));
                commands += 1;
            }

            begin(out, 2 + 2 * (values.len() - nulls));
            word(out, b"HSET");
            word(out, key);
            for ((_, name), range) in fields.iter().zip(&*values) {
                if let Some(range) = range {
                    word(out, name);
                    word(out, &value[range.clone()]);
                }
            }

            if let Some(ms) = ttl_ms {
                commands += command(out, &[b"PEXPIRE", key, ms]);
            }
            commands
        });
    }

    fn put_entry(
        &mut self,
        batch: &PreparedRedisRows<'_>,
        row: usize,
        into: &mut RedisCommandBuffer,
    ) -> std::result::Result<(), &'static str> {
        let whole = self.encoder.is_some();
        if !whole {
            self.take_values(batch, row);
        }

        let RedisRowEncoder { fields, ttl_ms, maxlen, scratch: Scratch { key, value, values }, .. } = self;
        let present = if whole { 1 } else { values.iter().flatten().count() };
        if present == 0 {
            return Err(
                "a row whose values are all NULL has no fields for a Redis stream entry, expected the 'format' \
             option to be set",
            );
        }

        into.add(key, |out| {
            begin(out, 3 + 2 * present + if maxlen.is_some() { 3 } else { 0 });
            word(out, b"XADD");
            word(out, key);
            if let Some(count) = maxlen {
                [&b"MAXLEN"[..], b"~", count].into_iter().for_each(|text| word(out, text));
            }

            word(out, b"*");
            if whole {
                word(out, b"value");
                word(out, batch.encoded(row));
            } else {
                for ((_, name), range) in fields.iter().zip(&*values) {
                    if let Some(range) = range {
                        word(out, name);
                        word(out, &value[range.clone()]);
                    }
                }
            }
            1 + ttl_ms.as_ref().map_or(0, |ms| command(out, &[b"PEXPIRE", key, ms]))
        });
        Ok(())
    }
}

fn command(out: &mut Vec<u8>, words: &[&[u8]]) -> usize {
    begin(out, words.len());
    words.iter().for_each(|text| word(out, text));
    1
}

fn delete(out: &mut Vec<u8>, key: &[u8]) -> usize {
    command(out, &[b"DEL", key])
}

#[cfg(test)]
pub(super) mod tests;
