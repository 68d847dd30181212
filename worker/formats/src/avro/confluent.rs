//! Confluent's wire format: the schema id before each datum, and a cache of the readers for those schemas.

use super::{MAGIC, RegistryError, SchemaRegistry};
use crate::field_error::{FieldParseError, FieldParseResult, problem};
use std::collections::HashMap;
use std::sync::Arc;

/// Largest number of cached schemas. A topic has a few, but corrupt messages have random ids.
const SCHEMAS_MAX: usize = 1024;

/// Fetches each writer's schema once, and keeps the reader `R` that was built for it.
pub(super) struct ReaderCache<R> {
    registry: Box<dyn SchemaRegistry>,
    url: String,
    /// Readers by schema id, or the reason why that schema does not fit the table's columns.
    readers: HashMap<u32, Result<Arc<R>, String>>,
}

impl<R> ReaderCache<R> {
    pub fn new(registry: Box<dyn SchemaRegistry>, url: &str) -> ReaderCache<R> {
        ReaderCache { registry, url: url.to_owned(), readers: HashMap::new() }
    }

    pub fn find_reader(&mut self, id: u32, build: impl FnOnce(&str) -> Result<R, String>) -> FieldParseResult<Arc<R>> {
        if let Some(found) = self.readers.get(&id) {
            return found.clone().map_err(|what| self.describe_error(id, &what));
        }

        let text = match self.registry.schema(id) {
            Ok(text) => text,
            Err(RegistryError::Refused(what)) => return Err(self.describe_error(id, &what)),
            Err(RegistryError::Unavailable(what)) => {
                return Err(Box::new(FieldParseError { fatal: true, ..*self.describe_error(id, &what) }));
            }
        };

        let reader = build(&text).map(Arc::new);
        if self.readers.len() >= SCHEMAS_MAX {
            self.readers.clear();
        }
        self.readers.insert(id, reader.clone());
        reader.map_err(|what| self.describe_error(id, &what))
    }

    fn describe_error(&self, id: u32, what: &str) -> Box<FieldParseError> {
        problem(format!("schema {id} of registry {}: {what}", self.url))
    }
}

/// Splits a message into its schema id and its datum.
pub(super) fn split_schema_id(payload: &[u8]) -> FieldParseResult<(u32, &[u8])> {
    match payload {
        [MAGIC, a, b, c, d, datum @ ..] => Ok((u32::from_be_bytes([*a, *b, *c, *d]), datum)),
        [] => Err(problem("the message is empty, expected a byte 0 and the id of a schema")),
        [MAGIC, ..] => Err(problem("the message is cut off in the middle of its schema id")),
        [first, ..] => Err(problem(format!(
            "the message begins with the byte {first}, expected 0 and the id of a schema; was it \
             written with a registry?"
        ))),
    }
}
