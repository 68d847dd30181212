//! `'connector' = 'postgres'`: tables in PostgreSQL and TimescaleDB, read, written and looked up.
//!
//! `options` is needed by the planner, so every build has it. `run` opens the tables and needs the client library.

mod name;
mod options;
#[cfg(feature = "postgres")]
mod run;
mod url;

use crate::connector::{
    Connector, ConnectorInfo, LookupProperties, SinkProperties, SourceProperties, TableDeclaration, TableUse,
};
#[cfg(feature = "postgres")]
use crate::{
    ProcessingClock, Sink, SinkRestore, Source,
    connector::OpenContext,
    error::{Error, Result},
    lookup::LookupChannels,
};
use ef_proto::connector::{JsonOptions, OptionError, SinkChangelogMode, SinkGuarantee, TableFormat, TableOptions};
#[cfg(feature = "postgres")]
use ef_proto::{plan, schema::Schema};
use options::{ALL, PostgresSettings};

/// The PostgreSQL connector, registered under two names.
pub struct PostgresConnector(ConnectorInfo);

const USES: &[TableUse] = &[TableUse::Read, TableUse::Written, TableUse::LookedUp];

pub static POSTGRES: PostgresConnector = PostgresConnector(ConnectorInfo {
    name: "postgres",
    help: "Tables in PostgreSQL and TimescaleDB.",
    uses: USES,
    options: ALL,
    metadata: &[],
});

/// The alias `jdbc`, for tables that were declared for Flink.
pub static JDBC: PostgresConnector = PostgresConnector(ConnectorInfo {
    name: "jdbc",
    help: "The same as 'postgres', for tables that were declared for Flink.",
    uses: USES,
    options: ALL,
    metadata: &[],
});

impl Connector for PostgresConnector {
    fn about(&self) -> &'static ConnectorInfo {
        if self.0.name == JDBC.0.name { &JDBC.0 } else { &POSTGRES.0 }
    }

    fn reads(
        &self,
        table: &TableDeclaration<'_>,
        options: &mut TableOptions,
    ) -> std::result::Result<SourceProperties, OptionError> {
        let settings = PostgresSettings::parse(table, options)?;
        options.with_prefix("lookup.");
        settings.check_scan_column(table, options)?;
        // The identity is stored with the job, so it names the first key column even if the source chooses another one.
        let column = settings.scan.column.as_ref().or(table.primary_key.first()).map_or("", String::as_str);
        let bounded = settings.scan.interval_ms.is_none();
        let text = format!("{}{}", settings.describe(), if bounded { "" } else { ", following" });
        let changelog = settings.scan.is_snapshot;
        let identity = match changelog {
            true => format!("{} snapshots by {:?}", settings.identity(), table.primary_key),
            false => format!("{} by {column}", settings.identity()),
        };
        Ok(SourceProperties { text, identity, bounded, changelog, format: None })
    }

    fn writes(
        &self,
        table: &TableDeclaration<'_>,
        options: &mut TableOptions,
    ) -> std::result::Result<SinkProperties, OptionError> {
        let settings = PostgresSettings::parse(table, options)?;
        options.with_prefix("lookup.");
        let keyed = !table.primary_key.is_empty();
        let (mut text, mut identity) = (settings.describe(), String::new());
        if settings.sink.exactly_once {
            text += &format!(", marks in {}", settings.sink.marks);
            identity = settings.identity();
        }
        let guarantee = match (settings.sink.exactly_once, keyed) {
            (true, _) => SinkGuarantee::ExactlyOnce,
            (false, true) => SinkGuarantee::Idempotent,
            (false, false) => SinkGuarantee::AtLeastOnce,
        };
        let changelog = if keyed { SinkChangelogMode::Upsert } else { SinkChangelogMode::Refused };
        Ok(SinkProperties { text, identity, changelog, guarantee, format: None })
    }

    fn rejects_rows(&self) -> bool {
        true
    }

    fn looks_up(
        &self,
        table: &TableDeclaration<'_>,
        options: &mut TableOptions,
    ) -> std::result::Result<LookupProperties, OptionError> {
        let settings = PostgresSettings::parse(table, options)?;
        // The server answers with an array of objects for each key.
        Ok(LookupProperties {
            text: settings.describe(),
            keys: vec![],
            format: Some(TableFormat::Json(JsonOptions::default())),
        })
    }

    #[cfg(feature = "postgres")]
    fn open_source(
        &self,
        mut opening: OpenContext<'_>,
        source: &plan::Source,
        restored: &[Vec<u8>],
        _: ProcessingClock,
    ) -> Result<Box<dyn Source>> {
        let settings = PostgresSettings::parse(&opening.table, &mut opening.options).map_err(Error::from)?;
        if settings.scan.is_snapshot {
            return Ok(Box::new(run::SnapshotSource::open(&settings, &opening, source, restored)?));
        }
        Ok(Box::new(run::PostgresSource::open(&settings, &opening, source, restored)?))
    }

    #[cfg(feature = "postgres")]
    fn open_sink(
        &self,
        mut opening: OpenContext<'_>,
        sink: &plan::Sink,
        schema: &Schema,
        restore: SinkRestore<'_>,
    ) -> Result<Box<dyn Sink>> {
        let settings = PostgresSettings::parse(&opening.table, &mut opening.options)?;
        Ok(Box::new(run::PostgresSink::open(&settings, sink, schema, opening.place, &restore)?))
    }

    #[cfg(feature = "postgres")]
    fn open_lookup(
        &self,
        mut opening: OpenContext<'_>,
        join: &plan::LookupJoin,
        clock: ProcessingClock,
        driver: LookupChannels,
    ) -> Result<Box<dyn FnOnce() + Send>> {
        let settings = PostgresSettings::parse(&opening.table, &mut opening.options)?;
        run::lookup(&settings, join, opening.place, clock, driver)
    }
}
