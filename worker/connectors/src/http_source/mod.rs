//! `'connector' = 'http'` as a source. A `webhook` receives messages, or `poll` fetches them; both append them to a durable
//! `log`, which the `reader` decodes. So a message that was acknowledged survives a crash, and is processed exactly once.

#[cfg(feature = "http")]
mod log;
#[cfg(feature = "http")]
mod poll;
#[cfg(feature = "http")]
mod reader;
#[cfg(feature = "http")]
mod webhook;

use crate::connector::{Connector, ConnectorInfo, SourceProperties, TableDeclaration};
use ef_proto::connector::{HttpInput, HttpSourceOptions, OptionError, TableOptions};

/// The source of HTTP requests or responses.
pub struct HttpSourceConnector;

impl Connector for HttpSourceConnector {
    fn about(&self) -> &'static ConnectorInfo {
        &crate::typed::HTTP
    }

    fn reads(&self, table: &TableDeclaration<'_>, given: &mut TableOptions) -> Result<SourceProperties, OptionError> {
        let options = HttpSourceOptions::parse(given, table.columns)?;
        let (text, bounded) = match &options.input {
            HttpInput::Webhook(webhook) => (format!("http webhook at {}", webhook.address), false),
            HttpInput::Poll(poll) => (format!("http '{}'", poll.url.as_str()), poll.interval_ms.is_none()),
        };
        // The position refers to the log, so the address may change.
        Ok(SourceProperties {
            text,
            identity: "ingest log".into(),
            bounded,
            changelog: false,
            format: Some(options.format),
        })
    }

    #[cfg(feature = "http")]
    fn open_source(
        &self,
        mut opening: crate::connector::OpenContext<'_>,
        source: &ef_proto::plan::Source,
        restored: &[Vec<u8>],
        clock: crate::ProcessingClock,
    ) -> crate::error::Result<Box<dyn crate::Source>> {
        let options = HttpSourceOptions::parse(&mut opening.options, opening.table.columns)?;
        reader::open(options, source, opening.place, restored, clock)
            .map_err(|error| error.with_message(format!("table \"{}\": {}", source.table, error.message)))
    }
}
