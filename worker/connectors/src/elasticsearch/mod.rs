//! `'connector' = 'elasticsearch'`: rows as documents of Elasticsearch or OpenSearch, in bulk requests.
//!
//! The PRIMARY KEY is a document's id. So a row that is sent again is the same document, an update replaces it and a deletion
//! removes it. Without a key, documents are only created, which is all that a data stream accepts.
//!
//! `action` encodes a row as a request item, and `bulk` reads the response item by item.

#[cfg(feature = "http")]
mod action;
#[cfg(feature = "http")]
mod bulk;
#[cfg(feature = "http")]
mod id;
mod options;

use crate::connector::{Connector, ConnectorInfo, PlannedSink, SinkProperties, TableDeclaration};
use ef_proto::connector::{OptionError, SinkChangelogMode, SinkGuarantee, TableOptions};

/// The sink connector that writes rows as documents to Elasticsearch or OpenSearch.
pub struct ElasticsearchConnector;

impl Connector for ElasticsearchConnector {
    fn info(&self) -> &ConnectorInfo {
        &options::INFO
    }

    fn plan_sink(&self, table: &TableDeclaration<'_>, given: &mut TableOptions) -> Result<PlannedSink, OptionError> {
        let parsed = options::parse(table, given)?;
        let (changelog, guarantee) = match table.primary_key {
            [] => (SinkChangelogMode::Refused, SinkGuarantee::AtLeastOnce),
            // An update would not find a document that was written to an earlier index.
            _ if parsed.index.reads_clock() => (SinkChangelogMode::Refused, SinkGuarantee::AtLeastOnce),
            _ if parsed.creates => (SinkChangelogMode::Refused, SinkGuarantee::Idempotent),
            _ => (SinkChangelogMode::Upsert, SinkGuarantee::Idempotent),
        };
        let text = format!("elasticsearch '{}' {}", parsed.common.url, parsed.index_text);
        Ok(PlannedSink::Described(SinkProperties { text, identity: String::new(), changelog, guarantee, format: None }))
    }

    fn rejects_rows(&self, _: Option<&str>) -> bool {
        true
    }

    #[cfg(feature = "http")]
    fn open_sink(&self, arguments: crate::connector::SinkArguments<'_>) -> crate::error::Result<Box<dyn crate::Sink>> {
        let crate::connector::SinkArguments { mut opening, schema, .. } = arguments;
        let parsed = options::parse(&opening.table, &mut opening.options)?;
        bulk::open(&parsed, schema, &opening)
    }
}
