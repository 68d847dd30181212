//! Plans and opens `modbus` tables.

use super::options::{ModbusOptions, OPTIONS, URL};
use crate::connector::{
    Connector, ConnectorInfo, PlannedSource, SourceProperties, TableDeclaration, TableTraits, TableUse,
};
use crate::guarantee::Guarantee;
use ef_proto::connector::{MODBUS, OptionError, SinkGuarantee, SourceConnector, TableOptions};
use ef_proto::schema::{DataType, Field};
use std::collections::BTreeMap;

const POLLING: Guarantee =
    Guarantee::source(SinkGuarantee::None, "each reading counts once, but changes between two polls are missed")
        .with_remedy("read the device's counters, and sum their increases");

const INFO: ConnectorInfo = ConnectorInfo {
    options: OPTIONS,
    metadata: &["unit", "status", "timestamp"],
    features: &["modbus"],
    guarantees: &[&POLLING],
    ..ConnectorInfo::new(MODBUS, &[TableUse::Read], "Registers of meters and PLCs, over Modbus TCP or RTU.")
};

/// The source that polls Modbus devices.
pub struct ModbusConnector;

impl Connector for ModbusConnector {
    fn info(&self) -> &ConnectorInfo {
        &INFO
    }

    fn plan_source(
        &self,
        table: &TableDeclaration<'_>,
        options: &mut TableOptions,
    ) -> Result<PlannedSource, OptionError> {
        let source = ModbusOptions::parse(options, table.columns)?;

        Ok(PlannedSource::Described(SourceProperties {
            text: format!("modbus '{}'", source.url),
            // The position refers to the log, whose records name their addresses. So every option may change.
            identity: "ingest log".into(),
            ..SourceProperties::default()
        }))
    }

    fn check_metadata(&self, key: &str, field: &Field) -> Option<&'static str> {
        match key {
            "unit" => (!matches!(field.ty, DataType::Int32 | DataType::Int64)).then_some("INT or BIGINT"),
            "status" => (field.ty != DataType::String).then_some("STRING"),
            "timestamp" => (!field.ty.is_timestamp()).then_some("TIMESTAMP_LTZ(3)"),
            _ => None,
        }
    }

    fn describe_source(&self, _: &SourceConnector, _: Option<&str>) -> TableTraits {
        TableTraits { has_local_log: true, ..INFO.derive_traits(&POLLING) }
    }

    fn isolate_source(
        &self,
        source: &mut SourceConnector,
        written: &mut BTreeMap<String, String>,
    ) -> Result<(), &'static str> {
        let SourceConnector::Described(source) = source else { return Ok(()) };

        // The planned URL has stand-ins for site labels and secrets, which may include the scheme.
        match written.get(URL.name).or(source.connector.options.get(URL.name)) {
            Some(url) if url.starts_with("tcp://") => Ok(()),
            _ => Err("its 'url' does not start with tcp://, and over RTU a job could receive the preview's responses"),
        }
    }

    #[cfg(feature = "modbus")]
    fn open_source(
        &self,
        arguments: crate::connector::SourceArguments<'_>,
    ) -> crate::error::Result<Box<dyn crate::Source>> {
        let crate::connector::SourceArguments { mut opening, source, restored, clock } = arguments;
        let options = ModbusOptions::parse(&mut opening.options, opening.table.columns)?;

        super::run::open_source(options, source, opening.place, restored, clock)
            .map_err(|error| error.with_message(format!("table \"{}\": {}", source.table, error.message)))
    }
}
