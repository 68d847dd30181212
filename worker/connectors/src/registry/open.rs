//! Opens one subtask of a planned source, sink or lookup table.

use super::find_connector;
use crate::bugs::PlantedWorkerBugs;
use crate::connector::{Connector, LookupArguments, OpenContext, SinkArguments, SourceArguments, TableDeclaration};
use crate::error::{Error, Result};
use crate::lookup::{LookupTable, start_lookup};
use crate::not_null::{NotNullAction, enforced};
use crate::stdout::{ResultFormat, StdoutSink};
use crate::{ProcessingClock, Sink, SinkRestore, Source, SubtaskContext};
use ef_proto::connector::lookup::LookupConnector;
use ef_proto::connector::{ConnectorSpec, SinkConnector, SourceConnector, TableOptions};
use ef_proto::features::CLUSTER;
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
    result_format: Option<ResultFormat>,
}

impl SinkRequirements {
    /// Reads the requirements from the plan's options; the planner has checked the values.
    pub fn of(config: &BTreeMap<String, String>) -> SinkRequirements {
        let nulls = config.get("table.exec.sink.not-null-enforcer");
        let drops = nulls.is_some_and(|value| value.eq_ignore_ascii_case("DROP"));
        SinkRequirements {
            nulls: if drops { NotNullAction::Drop } else { NotNullAction::Fail },
            answers: config.contains_key(plan::ON_TRIAL),
            result_format: config.get(ResultFormat::KEY).filter(|_| CLUSTER).and_then(|name| ResultFormat::parse(name)),
        }
    }

    /// Wraps a sink in the check of its table's NOT NULL columns.
    pub fn enforce_not_null(&self, sink: Box<dyn Sink>, table: &str, schema: &Schema) -> Box<dyn Sink> {
        enforced(sink, table, schema, self.nulls)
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
    if CLUSTER
        && matches!(spec.connector, SinkConnector::Stdout)
        && let Some(format) = enforcer.result_format
    {
        return Ok(Box::new(StdoutSink::with_format(format, schema, spec.changelog)?));
    }

    let described = if let SinkConnector::Described(sink) = &spec.connector { Some(&sink.connector) } else { None };
    let opening = build_context(&spec.table, described, spec.changelog, place);
    let trial_timeout = enforcer.answers.then_some(ANSWER);
    let mut sink = find_for_table(spec.connector.name(), &spec.table)?.open_sink(SinkArguments {
        opening,
        sink: spec,
        schema,
        restore,
        trial_timeout,
        bugs,
    })?;

    // The result of a SELECT without INSERT belongs to no declared table, so it has no NOT NULL constraints.
    if matches!(spec.connector, SinkConnector::Stdout) {
        return Ok(sink);
    }
    if enforcer.answers {
        let unreached = |e: Error| e.with_message(format!("the server of the sink cannot be reached: {e}"));
        sink.reach(ANSWER).map_err(unreached)?;
    }
    Ok(enforcer.enforce_not_null(sink, &spec.table, schema))
}

/// Opens one subtask of a source. `restored`: the positions of all old subtasks; empty at a fresh start. `clock`: for
/// pacing and for polling for new files; no row value depends on it except the CURRENT times of generators.
pub fn source(
    source: &plan::Source,
    place: &SubtaskContext,
    restored: &[Vec<u8>],
    clock: ProcessingClock,
) -> Result<Box<dyn Source>> {
    let described =
        if let SourceConnector::Described(source) = &source.connector { Some(&source.connector) } else { None };
    let opening = build_context(&source.table, described, false, place);
    find_for_table(source.connector.name(), &source.table)?.open_source(SourceArguments {
        opening,
        source,
        restored,
        clock,
    })
}

/// Opens the lookup table for one subtask. `clock` measures the timeout of a key.
pub fn lookup(
    join: &plan::LookupJoin,
    context: &SubtaskContext,
    clock: ProcessingClock,
) -> Result<Box<dyn LookupTable>> {
    let described =
        if let LookupConnector::Described(lookup) = &join.connector { Some(&lookup.connector) } else { None };
    let opening = build_context(&join.table, described, false, context);
    let connector = find_for_table(join.connector.name(), &join.table)?;

    start_lookup(join, context, |channels| connector.open_lookup(LookupArguments { opening, join, clock, channels }))
}

fn find_for_table(connector: &str, table: &str) -> Result<&'static dyn Connector> {
    find_connector(connector).map_err(|error| error.with_message(format!("table \"{table}\": {}", error.message)))
}

fn build_context<'a>(
    name: &'a str,
    spec: Option<&'a ConnectorSpec>,
    changelog: bool,
    place: &'a SubtaskContext,
) -> OpenContext<'a> {
    static NO_COLUMNS: Schema = Schema { fields: Vec::new() };

    let columns = spec.map_or(&NO_COLUMNS, |spec| &spec.columns);
    let primary_key = spec.map_or(&[][..], |spec| &spec.primary_key);
    let options = TableOptions::new(name, spec.map(|spec| spec.options.clone()).unwrap_or_default());
    OpenContext { table: TableDeclaration { name, columns, primary_key, changelog }, options, place }
}
