//! `'connector' = 'postgres'`: tables in PostgreSQL and TimescaleDB, read, written and looked up.
//!
//! `options` is needed by the planner, so every build has it. `run` opens the tables and needs the client library.

mod name;
mod options;
#[cfg(feature = "postgres")]
mod run;
mod url;

use crate::connector::{
    Connector, ConnectorInfo, LookupProperties, PlannedLookup, PlannedSink, PlannedSource, SinkProperties,
    SourceProperties, TableDeclaration, TableUse,
};
use crate::guarantee::Guarantee;
use ef_proto::connector::{JsonOptions, OptionError, SinkChangelogMode, SinkGuarantee, TableFormat, TableOptions};
use options::{ALL, PostgresSettings};

/// The PostgreSQL connector, registered under two names.
pub struct PostgresConnector(ConnectorInfo);

const USE_TRANSACTIONS: &str = "set `'sink.delivery-guarantee' = 'exactly-once'`";
const INFO: ConnectorInfo = ConnectorInfo {
    options: ALL,
    features: &["postgres"],
    guarantees: &[
        &Guarantee::source(
            SinkGuarantee::ExactlyOnce,
            "a sequence or `now()` fills `'scan.column'`, or `'scan.delay'` is long enough",
        ),
        &Guarantee::sink(SinkGuarantee::ExactlyOnce, "the default"),
        &Guarantee::sink(SinkGuarantee::Idempotent, "`'at-least-once'` with a PRIMARY KEY")
            .with_remedy(USE_TRANSACTIONS),
        &Guarantee::sink(SinkGuarantee::AtLeastOnce, "`'at-least-once'` without a PRIMARY KEY")
            .with_remedy(USE_TRANSACTIONS),
    ],
    ..ConnectorInfo::new(
        "postgres",
        &[TableUse::Read, TableUse::Written, TableUse::LookedUp],
        "Tables in PostgreSQL and TimescaleDB.",
    )
};

pub static POSTGRES: PostgresConnector = PostgresConnector(INFO);
pub static JDBC: PostgresConnector = PostgresConnector(ConnectorInfo {
    name: "jdbc",
    help: "The same as 'postgres', for tables that were declared for Flink.",
    ..INFO
});

impl Connector for PostgresConnector {
    fn info(&self) -> &ConnectorInfo {
        &self.0
    }

    fn plan_source(
        &self,
        table: &TableDeclaration<'_>,
        options: &mut TableOptions,
    ) -> Result<PlannedSource, OptionError> {
        let settings = PostgresSettings::parse(table, options)?;
        options.with_prefix("lookup.");
        settings.check_scan_column(table, options)?;

        // The identity is stored with the job, so it names the first key column even if the source chooses another one.
        let column = settings.scan.column.as_ref().or(table.primary_key.first()).map_or("", String::as_str);
        let bounded = settings.scan.interval_ms.is_none();
        let text = format!("{}{}", settings.describe(), if bounded { "" } else { ", following" });
        let changelog = settings.scan.is_snapshot;
        let identity = if changelog {
            format!("{} snapshots by {:?}", settings.identity(), table.primary_key)
        } else {
            format!("{} by {column}", settings.identity())
        };
        Ok(PlannedSource::Described(SourceProperties { text, identity, bounded, changelog, format: None }))
    }

    fn plan_sink(&self, table: &TableDeclaration<'_>, options: &mut TableOptions) -> Result<PlannedSink, OptionError> {
        let settings = PostgresSettings::parse(table, options)?;
        options.with_prefix("lookup.");
        let keyed = !table.primary_key.is_empty();
        // Jobs with the same text write to the same table, whatever their guarantees are.
        let text = settings.describe();
        let identity = if settings.sink.exactly_once { settings.identity() } else { String::new() };

        let guarantee = match (settings.sink.exactly_once, keyed) {
            (true, _) => SinkGuarantee::ExactlyOnce,
            (false, true) => SinkGuarantee::Idempotent,
            (false, false) => SinkGuarantee::AtLeastOnce,
        };
        let changelog = if keyed { SinkChangelogMode::Upsert } else { SinkChangelogMode::Refused };
        Ok(PlannedSink::Described(SinkProperties { text, identity, changelog, guarantee, format: None }))
    }

    fn rejects_rows(&self, _: Option<&str>) -> bool {
        true
    }

    fn plan_lookup(
        &self,
        table: &TableDeclaration<'_>,
        options: &mut TableOptions,
    ) -> Result<PlannedLookup, OptionError> {
        let settings = PostgresSettings::parse(table, options)?;
        // The server answers with an array of objects for each key.
        Ok(PlannedLookup::Described(LookupProperties {
            text: settings.describe(),
            keys: vec![],
            format: Some(TableFormat::Json(JsonOptions::default())),
        }))
    }

    #[cfg(feature = "postgres")]
    fn open_source(
        &self,
        arguments: crate::connector::SourceArguments<'_>,
    ) -> crate::error::Result<Box<dyn crate::Source>> {
        let crate::connector::SourceArguments { mut opening, source, restored, .. } = arguments;
        let settings = PostgresSettings::parse(&opening.table, &mut opening.options)?;
        if settings.scan.is_snapshot {
            return Ok(Box::new(run::SnapshotSource::open(&settings, &opening, source, restored)?));
        }
        Ok(Box::new(run::PostgresSource::open(&settings, &opening, source, restored)?))
    }

    #[cfg(feature = "postgres")]
    fn open_sink(&self, arguments: crate::connector::SinkArguments<'_>) -> crate::error::Result<Box<dyn crate::Sink>> {
        let crate::connector::SinkArguments { mut opening, sink, schema, restore, .. } = arguments;
        let mut settings = PostgresSettings::parse(&opening.table, &mut opening.options)?;
        // The guarantee in force is the one that the plan shows, whichever release has made it.
        settings.sink.exactly_once = sink.connector.guarantee() == SinkGuarantee::ExactlyOnce;
        Ok(Box::new(run::PostgresSink::open(&settings, sink, schema, opening.place, &restore)?))
    }

    #[cfg(feature = "postgres")]
    fn open_lookup(
        &self,
        arguments: crate::connector::LookupArguments<'_>,
    ) -> crate::error::Result<Box<dyn FnOnce() + Send>> {
        let crate::connector::LookupArguments { mut opening, join, clock, channels } = arguments;
        let settings = PostgresSettings::parse(&opening.table, &mut opening.options)?;
        run::lookup(&settings, join, opening.place, clock, channels)
    }
}
