//! The `opcua` source: one row for each change of a variable at an OPC UA server. It never writes to the server.
//!
//! `options`, `selection` and `columns` check a table in every build. `run` reads it, and needs the cargo feature.

#![cfg_attr(not(feature = "opcua"), allow(dead_code, reason = "this build only checks the options"))]

mod columns;
mod options;
#[cfg(feature = "opcua")]
mod run;
mod selection;

#[cfg(feature = "opcua")]
pub use run::sample::sample_server;

use crate::connector::{
    Connector, ConnectorInfo, PlannedSource, Replacement, SourceProperties, TableDeclaration, TableTraits, TableUse,
    compare_sources,
};
use crate::guarantee::Guarantee;
use ef_proto::connector::{OptionError, SinkGuarantee, SourceConnector, TableOptions};
use ef_proto::schema::Field;
use options::{LIFETIME, OpcUaOptions, SUBSCRIPTION_OPTIONS};
use std::collections::BTreeMap;

/// How long the server keeps the subscription of a preview whose worker has crashed.
const PREVIEW_LIFETIME: &str = "15 s";

const INFO: ConnectorInfo = ConnectorInfo {
    options: options::OPTIONS,
    metadata: &[columns::RECEIVED_TIME],
    features: &["opcua"],
    guarantees: &[&Guarantee::source(
        SinkGuarantee::ExactlyOnce,
        "while the server keeps the subscription and its queues suffice; gaps are reported",
    )],
    ..ConnectorInfo::new("opcua", &[TableUse::Read], "The changes of variables at an OPC UA server, such as a PLC.")
};

/// Plans and opens `opcua` tables.
pub(crate) struct OpcUaConnector;

impl Connector for OpcUaConnector {
    fn info(&self) -> &ConnectorInfo {
        &INFO
    }

    fn plan_source(
        &self,
        table: &TableDeclaration<'_>,
        options: &mut TableOptions,
    ) -> Result<PlannedSource, OptionError> {
        let source = OpcUaOptions::parse(options)?;
        source.check_complete(options)?;
        columns::check_columns(table.columns).map_err(|problem| options.error("connector", problem))?;

        Ok(PlannedSource::Described(SourceProperties {
            text: format!("opcua '{}'", source.server.address.url),
            // The position refers to the log, so all options may change.
            identity: "ingest log".into(),
            ..SourceProperties::default()
        }))
    }

    fn check_metadata(&self, _key: &str, field: &Field) -> Option<&'static str> {
        (!field.ty.is_timestamp()).then_some("TIMESTAMP_LTZ(3)")
    }

    fn describe_source(&self, _: &SourceConnector, _: Option<&str>) -> TableTraits {
        TableTraits { has_local_log: true, ..INFO.derive_source_traits() }
    }

    fn replace_source(&self, old: &SourceConnector, new: &SourceConnector) -> Replacement {
        let mut notices = compare_sources(old, new)?;
        for name in SUBSCRIPTION_OPTIONS {
            if find_option(old, name) != find_option(new, name) {
                notices.push(format!("'{name}' has changed, so the source subscribes again and reports a gap"));
            }
        }
        Ok(notices)
    }

    /// Each job has its own subscription, so a preview takes no values from another one.
    fn isolate_source(
        &self,
        source: &mut SourceConnector,
        options: &mut BTreeMap<String, String>,
    ) -> Result<(), &'static str> {
        options.insert(LIFETIME.name.into(), PREVIEW_LIFETIME.into());
        if let SourceConnector::Described(source) = source {
            source.connector.options.insert(LIFETIME.name.into(), PREVIEW_LIFETIME.into());
        }
        Ok(())
    }

    #[cfg(feature = "opcua")]
    fn open_source(
        &self,
        arguments: crate::connector::SourceArguments<'_>,
    ) -> crate::error::Result<Box<dyn crate::Source>> {
        let table = &arguments.source.table;
        run::open_source(arguments).map_err(|error| error.with_message(format!("table \"{table}\": {}", error.message)))
    }
}

fn find_option<'a>(source: &'a SourceConnector, name: &str) -> Option<&'a String> {
    let SourceConnector::Described(source) = source else { return None };
    source.connector.options.get(name)
}
