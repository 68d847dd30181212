//! `'connector' = 'blackhole'`: discards every row. Used to benchmark the upstream operators.

use super::Sink;
use crate::connector::{Connector, ConnectorInfo, PlannedSink, SinkArguments, TableDeclaration, TableUse};
use crate::error::Result;
use crate::guarantee::Guarantee;
use arrow_array::RecordBatch;
use ef_proto::connector::{OptionError, SinkConnector, SinkGuarantee, TableOptions};
use ef_proto::ids::Epoch;

const INFO: ConnectorInfo = ConnectorInfo {
    guarantees: &[&Guarantee::sink(SinkGuarantee::AtLeastOnce, "")],
    ..ConnectorInfo::new("blackhole", &[TableUse::Written], "Discards all rows, after counting them.")
};

/// The connector of [`BlackholeSink`].
pub struct BlackholeConnector;

impl Connector for BlackholeConnector {
    fn info(&self) -> &ConnectorInfo {
        &INFO
    }

    fn plan_sink(
        &self,
        _: &TableDeclaration<'_>,
        _: &mut TableOptions,
    ) -> std::result::Result<PlannedSink, OptionError> {
        Ok(PlannedSink::Typed(SinkConnector::Blackhole, None))
    }

    fn open_sink(&self, _: SinkArguments<'_>) -> Result<Box<dyn Sink>> {
        Ok(Box::new(BlackholeSink))
    }
}

/// A sink that discards every row.
pub struct BlackholeSink;

impl Sink for BlackholeSink {
    fn write(&mut self, _batch: &RecordBatch) -> Result<()> {
        Ok(())
    }

    fn set_waker(&mut self, _waker: std::task::Waker) -> bool {
        true
    }

    fn prepare(&mut self, _epoch: Epoch) -> Result<Vec<u8>> {
        Ok(Vec::new())
    }
}
