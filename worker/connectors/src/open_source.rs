//! Opens a source: turns the plan's typed options into a running connector.

use super::bridge::{BridgeSource, TableCopySource};
use super::filesystem::FilesystemSource;
use super::{ProcessingClock, Source, SubtaskContext, datagen, nexmark};
use crate::connector::OpenContext;
use crate::error::Result;
use crate::parse::connector;
use ef_proto::connector::{BROADCAST, SourceConnector, SourceSpec};
use ef_proto::features::Feature;
use ef_proto::plan;

/// Opens one subtask of a source. `restored`: the positions of all old subtasks; empty at a fresh start. `clock`: for
/// pacing and for polling for new files; no row value depends on it except the CURRENT times of generators.
pub fn source(
    source: &plan::Source,
    place: &SubtaskContext,
    restored: &[Vec<u8>],
    clock: ProcessingClock,
) -> Result<Box<dyn Source>> {
    match &source.connector {
        SourceConnector::Filesystem(options) => {
            Ok(Box::new(FilesystemSource::new(source, options, place, restored, clock)?))
        }
        SourceConnector::Datagen(options) => datagen::source(options, &source.physical, place, restored, clock),
        #[cfg(feature = "mqtt")]
        SourceConnector::Mqtt(options) => {
            Ok(Box::new(super::mqtt::MqttSourceReader::new(source, options, place, restored, clock)?))
        }
        SourceConnector::Nexmark(options) => nexmark::source(options, &source.physical, place, restored, clock),
        #[cfg(feature = "kafka")]
        SourceConnector::Kafka(options) => super::kafka::source(source, options, place, restored, clock),
        SourceConnector::Described(SourceSpec { connector: spec, .. }) if spec.name == BROADCAST => {
            if !Feature::Site.is_built() {
                return Err(Feature::Site.missing());
            }
            Ok(Box::new(TableCopySource::open(source, spec, place, restored, clock)?))
        }
        SourceConnector::Described(SourceSpec { connector: settings, .. }) => {
            let opening = OpenContext::new(&source.table, settings, false, place);
            connector(&settings.name, settings.format())?.open_source(opening, source, restored, clock)
        }
        SourceConnector::Bridge(_) if !Feature::Site.is_built() => Err(Feature::Site.missing()),
        SourceConnector::Bridge(options) => Ok(Box::new(BridgeSource::new(source, options, place, restored, clock)?)),
        #[cfg(not(all(feature = "kafka", feature = "mqtt")))]
        #[allow(unreachable_patterns, reason = "the arms above cover only the connectors that this build has")]
        other => {
            let what = format!("table \"{}\": connector '{}'", source.table, other.name());
            Err(crate::error::Error::not_built(&what))
        }
    }
}
