//! Opens a sink: turns the plan's typed options into a running connector.

use super::blackhole::BlackholeSink;
use super::bridge::{BridgeSink, BroadcastSink};
use super::filesystem::sink::FileSink;
#[cfg(feature = "http")]
use super::http::HttpSinkBuffer;
use super::not_null::{NotNullAction, enforced};
use super::print::PrintEncoder;
#[cfg(feature = "redis")]
use super::redis::RedisSinkWriter;
use super::stdout::StdoutSink;
use super::{Sink, SinkRestore, SubtaskContext};
use crate::bugs::PlantedWorkerBugs;
use crate::connector::OpenContext;
use crate::error::{Error, ErrorCode, Result};
use crate::parse::connector;
use ef_proto::connector::{BROADCAST, SinkConnector, SinkSpec};
use ef_proto::features::Feature;
use ef_proto::plan;
use ef_proto::schema::Schema;
use std::collections::BTreeMap;
use std::time::Duration;

/// How long a sink's server may take to answer when a job starts with changed SQL. It outlasts one connection attempt,
/// so that the attempt's error can be reported.
const ANSWER: Duration = Duration::from_secs(15);

/// The job-wide requirements for all sinks: NOT NULL handling, and whether servers must answer at the start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SinkRequirements {
    nulls: NotNullAction,
    /// A sink starts only if its server answers. Otherwise it starts at once, and waits for the server while it runs.
    answers: bool,
}

impl SinkRequirements {
    /// Reads the requirements from the plan's options; the planner has checked the values.
    pub fn of(config: &BTreeMap<String, String>) -> SinkRequirements {
        let nulls = config.get("table.exec.sink.not-null-enforcer");
        let drops = nulls.is_some_and(|value| value.eq_ignore_ascii_case("DROP"));
        SinkRequirements {
            nulls: if drops { NotNullAction::Drop } else { NotNullAction::Fail },
            answers: config.contains_key(plan::ON_TRIAL),
        }
    }
}

/// Opens one subtask of a sink. `schema` excludes the row-kind column `_op`. `bugs`: planted bugs for the exactly-once tests.
pub fn sink(
    spec: &plan::Sink,
    schema: &Schema,
    place: &SubtaskContext,
    restore: SinkRestore<'_>,
    enforcer: SinkRequirements,
    bugs: &PlantedWorkerBugs,
) -> Result<Box<dyn Sink>> {
    let mut sink: Box<dyn Sink> = match &spec.connector {
        SinkConnector::Filesystem(options) => {
            let format = spec.format.as_ref().ok_or_else(|| {
                Error::new(ErrorCode::Internal, format!("the plan's sink `{}` has no format", spec.table))
            })?;
            let SinkRestore { blobs, permit, .. } = restore;
            let permit = permit.as_ref();
            Box::new(FileSink::open(options, format, schema, spec.changelog, place, blobs, permit, bugs.commit_early)?)
        }
        SinkConnector::Print { prefix } => {
            Box::new(StdoutSink::new(Box::new(PrintEncoder::new(prefix.as_deref(), schema, spec.changelog, place))))
        }
        // No NOT NULL check: the result of a SELECT without INSERT belongs to no declared table.
        SinkConnector::Stdout => return Ok(Box::new(StdoutSink::of_select(schema, spec.changelog))),
        SinkConnector::Blackhole => Box::new(BlackholeSink),
        #[cfg(feature = "kafka")]
        SinkConnector::Kafka(options) => {
            let patience = enforcer.answers.then_some(ANSWER);
            super::kafka::sink(options, schema, spec.changelog, place, restore, patience, bugs)?
        }
        #[cfg(feature = "redis")]
        SinkConnector::Redis(options) => Box::new(RedisSinkWriter::open(options, spec, schema, place, restore.blobs)?),
        #[cfg(feature = "http")]
        SinkConnector::Http(options) => {
            Box::new(HttpSinkBuffer::open(options, spec, schema, place, restore.permit.as_ref())?)
        }
        #[cfg(feature = "mqtt")]
        SinkConnector::Mqtt(options) => {
            let format = spec.format.as_ref().ok_or_else(|| Error::invalid("an mqtt sink needs a 'format'"))?;
            Box::new(super::mqtt::MqttSinkWriter::open(options, format, schema, spec.changelog, place)?)
        }
        SinkConnector::Described(SinkSpec { connector: settings, .. }) if settings.name == BROADCAST => {
            if !Feature::Site.is_built() {
                return Err(Feature::Site.missing());
            }
            Box::new(BroadcastSink::open(spec, settings, schema, place, &restore)?)
        }
        SinkConnector::Described(SinkSpec { connector: settings, .. }) => {
            let opening = OpenContext::new(&spec.table, settings, spec.changelog, place);
            connector(&settings.name, settings.format())?.open_sink(opening, spec, schema, restore)?
        }
        SinkConnector::Bridge(_) if !Feature::Site.is_built() => return Err(Feature::Site.missing()),
        SinkConnector::Bridge(options) => Box::new(BridgeSink::open(options, schema, place, &restore)?),
        #[cfg(not(all(feature = "http", feature = "kafka", feature = "mqtt", feature = "redis")))]
        #[allow(unreachable_patterns, reason = "the arms above cover only the connectors that this build has")]
        other => {
            return Err(Error::not_built(&format!("table \"{}\": connector '{}'", spec.table, other.name())));
        }
    };
    if enforcer.answers {
        let unreached = |e: Error| e.with_message(format!("the server of the sink cannot be reached: {e}"));
        sink.reach(ANSWER).map_err(unreached)?;
    }
    Ok(enforced(sink, &spec.table, schema, enforcer.nulls))
}
