//! The trait that every pluggable connector implements: the planner asks it about a table's options, `efctl connectors` and
//! the manual show its help, and workers open its sources, sinks and lookups. [`CONNECTORS`](crate::CONNECTORS) lists
//! the connectors that implement it.

use crate::error::{self, Error};
use crate::lookup::LookupChannels;
use crate::{ProcessingClock, Sink, SinkRestore, Source, SubtaskContext};
use ef_proto::connector::{
    ConnectorSpec, OptionError, OptionSpec, SinkChangelogMode, SinkGuarantee, TableFormat, TableOptions,
};
use ef_proto::plan;
use ef_proto::schema::Schema;

/// The user-facing description of a connector: name, help and options.
#[derive(Clone, Copy, Debug)]
pub struct ConnectorInfo {
    /// The value of `'connector'`.
    pub name: &'static str,
    /// A one-sentence description.
    pub help: &'static str,
    pub uses: &'static [TableUse],
    pub options: &'static [&'static OptionSpec],
    /// The keys that the connector offers for METADATA columns.
    pub metadata: &'static [&'static str],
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
    pub options: TableOptions,
    pub place: &'a SubtaskContext,
}

impl<'a> OpenContext<'a> {
    pub(crate) fn new(
        table: &'a str,
        connector: &'a ConnectorSpec,
        changelog: bool,
        place: &'a SubtaskContext,
    ) -> OpenContext<'a> {
        let ConnectorSpec { options, columns, primary_key, .. } = connector;
        let options = TableOptions::new(table, options.clone());
        OpenContext { table: TableDeclaration { name: table, columns, primary_key, changelog }, options, place }
    }
}

/// A source, sink or lookup connector. The planner calls the first five methods, a worker the others. A connector
/// implements the methods for its [`ConnectorInfo::uses`]; in a build without its client library the `open_*` methods keep
/// their defaults.
pub trait Connector: Sync {
    fn about(&self) -> &'static ConnectorInfo;

    /// Consumes the options of a source table, and rejects invalid ones. Options for other uses are consumed and
    /// checked too: one table may be read by one statement and written by another.
    fn reads(&self, table: &TableDeclaration<'_>, options: &mut TableOptions) -> Result<SourceProperties, OptionError> {
        Err(self.refused(table, options))
    }

    fn writes(&self, table: &TableDeclaration<'_>, options: &mut TableOptions) -> Result<SinkProperties, OptionError> {
        Err(self.refused(table, options))
    }

    fn looks_up(
        &self,
        table: &TableDeclaration<'_>,
        options: &mut TableOptions,
    ) -> Result<LookupProperties, OptionError> {
        Err(self.refused(table, options))
    }

    /// Whether the sink reports rows through [`Sink::rejected`], so that its table can have an `'error.table'`.
    fn rejects_rows(&self) -> bool {
        false
    }

    /// Opens the source. `restored`: the checkpointed positions of all subtasks of the previous run; empty at a fresh start.
    fn open_source(
        &self,
        opening: OpenContext<'_>,
        _: &plan::Source,
        _restored: &[Vec<u8>],
        _: ProcessingClock,
    ) -> error::Result<Box<dyn Source>> {
        Err(self.not_built(&opening))
    }

    /// Opens the sink. `schema` excludes the row-kind column `_op`.
    fn open_sink(
        &self,
        opening: OpenContext<'_>,
        _: &plan::Sink,
        _schema: &Schema,
        _: SinkRestore<'_>,
    ) -> error::Result<Box<dyn Sink>> {
        Err(self.not_built(&opening))
    }

    /// Opens the lookup table, and returns the closure to run on the thread that queries the server.
    fn open_lookup(
        &self,
        opening: OpenContext<'_>,
        _: &plan::LookupJoin,
        _: ProcessingClock,
        _: LookupChannels,
    ) -> error::Result<Box<dyn FnOnce() + Send>> {
        Err(self.not_built(&opening))
    }

    /// The error for using the connector as a source, sink or lookup table when it does not support that. The planner
    /// normally rejects such a table earlier.
    fn refused(&self, table: &TableDeclaration<'_>, options: &TableOptions) -> OptionError {
        let what = format!(
            "table `{}`: connector '{}' does not support this use of the table (as source, sink or lookup table)",
            table.name,
            self.about().name
        );
        options.error("connector", what)
    }

    fn not_built(&self, opening: &OpenContext<'_>) -> Error {
        Error::not_built(&format!("table \"{}\": connector '{}'", opening.table.name, self.about().name))
    }
}
