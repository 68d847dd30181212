//! Plans and opens `datagen` tables.

use super::options::{OPTIONS, parse_options};
use crate::Source;
use crate::connector::{Connector, ConnectorInfo, PlannedSource, SourceArguments, TableDeclaration, TableUse};
use crate::guarantee::Guarantee;
use ef_proto::connector::{OptionError, SinkGuarantee, SourceConnector, TableOptions};

const INFO: ConnectorInfo = ConnectorInfo {
    options: OPTIONS,
    guarantees: &[&Guarantee::source(SinkGuarantee::ExactlyOnce, "")],
    ..ConnectorInfo::new("datagen", &[TableUse::Read], "Random or sequential rows, for testing.")
};

/// The source of generated rows.
pub struct DatagenConnector;

impl Connector for DatagenConnector {
    fn info(&self) -> &ConnectorInfo {
        &INFO
    }

    fn plan_source(
        &self,
        table: &TableDeclaration<'_>,
        options: &mut TableOptions,
    ) -> Result<PlannedSource, OptionError> {
        Ok(PlannedSource::Typed(SourceConnector::Datagen(parse_options(options, table.columns)?), None))
    }

    fn open_source(&self, arguments: SourceArguments<'_>) -> crate::error::Result<Box<dyn Source>> {
        let SourceArguments { opening, source, restored, clock } = arguments;
        let SourceConnector::Datagen(options) = &source.connector else { return Err(opening.report_bad_plan()) };

        super::source(options, &source.physical, opening.place, restored, clock)
    }
}
