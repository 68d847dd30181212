//! The trait that every connector implements. The planner has it parse a table's options, the coordinator has it compare two
//! revisions of a table, and workers open its sources, sinks and lookups. `CONNECTORS` in `lib.rs` lists the connectors.

use crate::bugs::PlantedWorkerBugs;
use crate::error::{self, Error, ErrorCode};
use crate::guarantee::Guarantee;
use crate::lookup::LookupChannels;
use crate::{ProcessingClock, Sink, SinkRestore, Source, SubtaskContext};
use ef_proto::connector::lookup::LookupConnector;
use ef_proto::connector::{
    ConnectorSpec, OptionError, OptionSpec, SinkChangelogMode, SinkConnector, SinkGuarantee, SourceConnector,
    TableFormat, TableOptions,
};
use ef_proto::plan;
use ef_proto::schema::{Field, Schema};
use std::collections::BTreeMap;
use std::time::Duration;

/// The user-facing description of a connector: name, help and options.
#[derive(Clone, Copy, Debug)]
pub struct ConnectorInfo {
    /// The value of `'connector'`.
    pub name: &'static str,
    /// A one-sentence description.
    pub help: &'static str,
    /// Empty for a connector that only the planner inserts.
    pub uses: &'static [TableUse],
    pub options: &'static [&'static OptionSpec],
    /// The keys that the connector offers for METADATA columns.
    pub metadata: &'static [&'static str],
    /// At least one for reading and one for writing, as far as the connector supports them.
    pub guarantees: &'static [&'static Guarantee],
    /// The cargo features that a runtime needs to open the connector.
    pub features: &'static [&'static str],
}

impl ConnectorInfo {
    /// A description without options, metadata, guarantees and features.
    pub const fn new(name: &'static str, uses: &'static [TableUse], help: &'static str) -> ConnectorInfo {
        ConnectorInfo { name, help, uses, options: &[], metadata: &[], guarantees: &[], features: &[] }
    }

    /// The traits of a source that has the first declared guarantee.
    pub fn derive_source_traits(&self) -> TableTraits {
        let declared = self.guarantees.iter().find(|it| it.table_use == TableUse::Read);
        self.derive_traits(declared.expect("a source declares its guarantee"))
    }

    /// The traits of a sink, with the first declared guarantee of the level that its plan has.
    pub fn derive_sink_traits(&self, sink: &SinkConnector) -> TableTraits {
        let declared =
            self.guarantees.iter().find(|it| it.table_use == TableUse::Written && it.level == sink.guarantee());
        self.derive_traits(declared.expect("a sink declares each guarantee that it plans"))
    }

    pub fn derive_traits(&self, guarantee: &'static Guarantee) -> TableTraits {
        TableTraits { guarantee, features: self.features, has_local_log: false, needs_idle_checkpoints: false }
    }
}

/// What the coordinator and `efctl` need to know about a planned source or sink.
#[derive(Clone, Copy, Debug)]
pub struct TableTraits {
    pub guarantee: &'static Guarantee,
    /// The cargo features that a runtime needs to open the table.
    pub features: &'static [&'static str],
    /// Acknowledged rows are on the worker's disk, and a move without a checkpoint would leave them behind.
    pub has_local_log: bool,
    /// Checkpoints do work at the other system even without rows, such as keeping offsets alive.
    pub needs_idle_checkpoints: bool,
}

/// How a query uses a table: as a source, a sink or a lookup table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TableUse {
    Read,
    Written,
    LookedUp,
}

/// A table as its `CREATE TABLE` declares it.
#[derive(Clone, Copy, Debug)]
pub struct TableDeclaration<'a> {
    pub name: &'a str,
    /// The columns that the connector reads or writes.
    pub columns: &'a Schema,
    /// Names of the columns of its PRIMARY KEY.
    pub primary_key: &'a [String],
    /// Whether the query that writes the table produces a changelog, so that rows have the row-kind column `_op`.
    pub changelog: bool,
}

/// The properties of a source table that the planner needs.
#[derive(Clone, Debug, Default)]
pub struct SourceProperties {
    /// A description for users, as shown by `efctl explain`.
    pub text: String,
    /// Identifies the data that checkpointed read positions refer to. A running job accepts changed SQL only if this is
    /// unchanged.
    pub identity: String,
    /// The source is bounded: it ends when its input is exhausted.
    pub bounded: bool,
    /// The source emits a changelog, whose last physical column is `_op`.
    pub changelog: bool,
    pub format: Option<TableFormat>,
}

/// The properties of a sink table that the planner needs.
#[derive(Clone, Debug)]
pub struct SinkProperties {
    pub text: String,
    /// Identifies where the sink writes, if it stores uncommitted rows in checkpoints; otherwise empty.
    pub identity: String,
    pub changelog: SinkChangelogMode,
    pub guarantee: SinkGuarantee,
    pub format: Option<TableFormat>,
}

/// The properties of a lookup table that the planner needs.
#[derive(Clone, Debug, Default)]
pub struct LookupProperties {
    pub text: String,
    /// The lookup key columns, if the table's options name them. Empty: the PRIMARY KEY is used, or else the join keys.
    pub keys: Vec<String>,
    /// The format of the server's responses. None: the server returns each column as a string.
    pub format: Option<TableFormat>,
}

/// The arguments for opening a source, sink or lookup table in a subtask: the table's declaration, its validated
/// options, and the subtask's context.
pub struct OpenContext<'a> {
    pub table: TableDeclaration<'a>,
    /// Empty for a [`PlannedTable::Typed`], like the columns of `table`.
    pub options: TableOptions,
    pub place: &'a SubtaskContext,
}

/// A table whose options are valid.
pub enum PlannedTable<C, P> {
    /// The plan stores the options as strings, and the worker parses them again. Use this for a new connector.
    Described(P),
    /// The plan stores the options in a type of their own.
    Typed(C, Option<TableFormat>),
}

pub type PlannedSource = PlannedTable<SourceConnector, SourceProperties>;
pub type PlannedSink = PlannedTable<SinkConnector, SinkProperties>;
pub type PlannedLookup = PlannedTable<LookupConnector, LookupProperties>;

/// The arguments of [`Connector::open_source`].
pub struct SourceArguments<'a> {
    pub opening: OpenContext<'a>,
    pub source: &'a plan::Source,
    /// The checkpointed positions of all subtasks of the previous run; empty at a fresh start.
    pub restored: &'a [Vec<u8>],
    pub clock: ProcessingClock,
}

/// The arguments of [`Connector::open_sink`].
pub struct SinkArguments<'a> {
    pub opening: OpenContext<'a>,
    pub sink: &'a plan::Sink,
    /// Excludes the row-kind column `_op`.
    pub schema: &'a Schema,
    pub restore: SinkRestore<'a>,
    /// Set if the job starts with changed SQL: the time within which the server must respond.
    pub trial_timeout: Option<Duration>,
    pub bugs: &'a PlantedWorkerBugs,
}

/// The arguments of [`Connector::open_lookup`].
pub struct LookupArguments<'a> {
    pub opening: OpenContext<'a>,
    pub join: &'a plan::LookupJoin,
    pub clock: ProcessingClock,
    pub channels: LookupChannels,
}

/// Notices about the effects of a table's changed options, or the change with which the job cannot resume.
pub type Replacement = Result<Vec<String>, String>;

/// A source, sink or lookup connector. It implements `plan_*` and `open_*` for its [`ConnectorInfo::uses`]. In a build without
/// its client library, the `open_*` methods keep their defaults.
pub trait Connector: Sync {
    fn info(&self) -> &ConnectorInfo;

    /// Consumes the options of a source table, and rejects invalid ones. Options for other uses are consumed and
    /// checked too: one table may be read by one statement and written by another.
    fn plan_source(&self, _: &TableDeclaration<'_>, options: &mut TableOptions) -> Result<PlannedSource, OptionError> {
        Err(refuse_use(options))
    }

    fn plan_sink(&self, _: &TableDeclaration<'_>, options: &mut TableOptions) -> Result<PlannedSink, OptionError> {
        Err(refuse_use(options))
    }

    fn plan_lookup(&self, _: &TableDeclaration<'_>, options: &mut TableOptions) -> Result<PlannedLookup, OptionError> {
        Err(refuse_use(options))
    }

    /// Checks the type of a METADATA column. Returns the accepted types on a mismatch.
    fn check_metadata(&self, _key: &str, _: &Field) -> Option<&'static str> {
        None
    }

    /// Whether the sink reports rows through [`Sink::rejected_rows`], so that its table can have an `'error.table'`.
    fn rejects_rows(&self, _format: Option<&str>) -> bool {
        false
    }

    fn describe_source(&self, _: &SourceConnector, _format: Option<&str>) -> TableTraits {
        self.info().derive_source_traits()
    }

    fn describe_sink(&self, sink: &SinkConnector) -> TableTraits {
        self.info().derive_sink_traits(sink)
    }

    /// Decides whether a source can resume from the position that it had with its old options, which are this connector's.
    fn replace_source(&self, old: &SourceConnector, new: &SourceConnector) -> Replacement {
        compare_sources(old, new)
    }

    /// Decides whether a sink can take over the uncommitted rows that it had with its old options, which are this connector's.
    fn replace_sink(&self, old: &SinkConnector, new: &SinkConnector) -> Replacement {
        compare_sinks(old, new)
    }

    /// Changes a source so that a preview can read it without side effects, or returns why that is impossible. `options` must
    /// change too: a worker parses them again if they have secrets or site labels.
    fn isolate_source(
        &self,
        _: &mut SourceConnector,
        _options: &mut BTreeMap<String, String>,
    ) -> Result<(), &'static str> {
        Ok(())
    }

    fn open_source(&self, arguments: SourceArguments<'_>) -> error::Result<Box<dyn Source>> {
        Err(arguments.opening.report_not_built(self.info()))
    }

    fn open_sink(&self, arguments: SinkArguments<'_>) -> error::Result<Box<dyn Sink>> {
        Err(arguments.opening.report_not_built(self.info()))
    }

    /// Opens the lookup table, and returns the closure to run on the thread that queries the server.
    fn open_lookup(&self, arguments: LookupArguments<'_>) -> error::Result<Box<dyn FnOnce() + Send>> {
        Err(arguments.opening.report_not_built(self.info()))
    }
}

impl OpenContext<'_> {
    fn report_not_built(&self, info: &ConnectorInfo) -> Error {
        let kind = if info.guarantees.is_empty() { "format" } else { "connector" };
        Error::not_built(&format!("table \"{}\": {kind} '{}'", self.table.name, info.name))
    }

    /// The error for a plan that lacks the connector's options or format.
    pub(crate) fn report_bad_plan(&self) -> Error {
        Error::new(ErrorCode::Internal, format!("the plan of table `{}` does not fit its connector", self.table.name))
    }
}

fn refuse_use(options: &TableOptions) -> OptionError {
    options.error("connector", "the connector does not support this use of the table".into())
}

/// The default of [`Connector::replace_source`]: the connector and its identity stay the same.
pub(crate) fn compare_sources(old: &SourceConnector, new: &SourceConnector) -> Replacement {
    match (old, new) {
        (SourceConnector::Described(old), SourceConnector::Described(new)) => {
            compare_identities(&old.connector, &new.connector)
        }
        _ => compare_names(old.name(), new.name()),
    }
}

/// The default of [`Connector::replace_sink`]: rows that wait for their checkpoint are committed by the sink that wrote them.
pub(crate) fn compare_sinks(old: &SinkConnector, new: &SinkConnector) -> Replacement {
    match (old, new) {
        (SinkConnector::Described(old), SinkConnector::Described(new)) => {
            compare_identities(&old.connector, &new.connector)
        }
        _ if old.guarantee() == SinkGuarantee::ExactlyOnce => compare_names(old.name(), new.name()),
        _ => Ok(Vec::new()),
    }
}

pub(crate) fn compare_names(old: &str, new: &str) -> Replacement {
    if old == new { Ok(Vec::new()) } else { Err(format!("'connector' was '{old}' and is '{new}'")) }
}

fn compare_identities(old: &ConnectorSpec, new: &ConnectorSpec) -> Replacement {
    if old.identity.is_empty() || old.name == new.name && old.identity == new.identity {
        return Ok(Vec::new());
    }
    Err(format!("the external resource of the connector has changed: it was {} and is now {}", old.text, new.text))
}
