//! `'connector' = 'influxdb'`: writes rows as line-protocol points to InfluxDB and to servers that accept the same
//! requests (QuestDB, VictoriaMetrics).
//!
//! A point is identified by its measurement, its tags and its time. So a row that is sent again is the same point, and
//! the PRIMARY KEY supplies the tags and the time. `line` encodes a row; `write` builds the request and reads the
//! response.

#[cfg(feature = "http")]
mod line;
mod options;
#[cfg(feature = "http")]
mod write;

use crate::connector::{Connector, ConnectorInfo, PlannedSink, SinkProperties, TableDeclaration};
use ef_proto::connector::{OptionError, SinkChangelogMode, SinkGuarantee, TableOptions};

/// The sink connector that writes rows as points to InfluxDB and compatible time-series databases.
pub struct InfluxDbConnector;

impl Connector for InfluxDbConnector {
    fn info(&self) -> &ConnectorInfo {
        &options::INFO
    }

    fn plan_sink(&self, table: &TableDeclaration<'_>, given: &mut TableOptions) -> Result<PlannedSink, OptionError> {
        let parsed = options::parse(table, given)?;
        Ok(PlannedSink::Described(SinkProperties {
            text: format!("influxdb '{}' {}", parsed.common.url, table.name),
            identity: String::new(),
            // The line protocol cannot delete points.
            changelog: SinkChangelogMode::Refused,
            guarantee: SinkGuarantee::Idempotent,
            format: None,
        }))
    }

    fn rejects_rows(&self, _: Option<&str>) -> bool {
        true
    }

    #[cfg(feature = "http")]
    fn open_sink(&self, arguments: crate::connector::SinkArguments<'_>) -> crate::error::Result<Box<dyn crate::Sink>> {
        let crate::connector::SinkArguments { mut opening, schema, .. } = arguments;
        write::open(&options::parse(&opening.table, &mut opening.options)?, schema, &opening)
    }
}
