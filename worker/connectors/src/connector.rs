//! The trait by which a connector describes itself: the planner asks it about a table's options, `efctl connectors` and
//! the manual show its help, and workers open its sources, sinks and lookups. [`CONNECTORS`](crate::CONNECTORS) lists
//! the connectors that implement it.

use crate::error::{self, Error};
use crate::lookup::Driver;
use crate::{Clock, Place, Sink, SinkRestore, Source};
use ef_proto::connector::{SinkChangelogMode, ConnectorSpec, TableFormat, SinkGuarantee, OptionSpec, OptionError, TableOptions};
use ef_proto::plan;
use ef_proto::schema::Schema;

/// The user-facing description of a connector: name, help and options.
#[derive(Clone, Copy, Debug)]
pub struct About {
    /// The value of `'connector'`.
    pub name: &'static str,
    /// A one-sentence description.
    pub help: &'static str,
    pub uses: &'static [Use],
    pub options: &'static [&'static OptionSpec],
    /// Keys of its METADATA columns.
    pub metadata: &'static [&'static str],
}

/// How a query uses a table: as a source, a sink or a lookup table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Use {
    Read,
    Written,
    LookedUp,
}

/// A table as its `CREATE TABLE` declares it.
#[derive(Clone, Copy, Debug)]
pub struct Table<'a> {
    pub name: &'a str,
    /// The columns that the connector reads or writes.
    pub columns: &'a Schema,
    /// Names of the columns of its PRIMARY KEY.
    pub primary_key: &'a [String],
    /// The query that writes the table produces a changelog: rows carry `_op`.
    pub changelog: bool,
}

/// The properties of a source table that the planner needs.
#[derive(Clone, Debug, Default)]
pub struct Reads {
    /// A description for users, as shown by `efctl explain`.
    pub text: String,
    /// Identifies the data that stored positions refer to. A running job accepts a new revision only if this is unchanged.
    pub identity: String,
    /// The source ends by itself.
    pub bounded: bool,
    pub format: Option<TableFormat>,
}

/// The properties of a sink table that the planner needs.
#[derive(Clone, Debug)]
pub struct Writes {
    pub text: String,
    /// Identifies the target of rows that wait in a checkpoint; empty if the sink stores no rows there.
    pub identity: String,
    pub changelog: SinkChangelogMode,
    pub guarantee: SinkGuarantee,
    pub format: Option<TableFormat>,
}

/// The properties of a lookup table that the planner needs.
#[derive(Clone, Debug, Default)]
pub struct LooksUp {
    pub text: String,
    /// Key columns that the options name. Empty: the PRIMARY KEY, or else the join keys.
    pub keys: Vec<String>,
    /// None: the server returns each column as a string.
    pub format: Option<TableFormat>,
}

/// The arguments for opening a connector in a subtask: the table, and its already validated options, which are parsed again.
pub struct Opening<'a> {
    pub table: Table<'a>,
    pub options: TableOptions,
    pub place: &'a Place,
}

impl<'a> Opening<'a> {
    pub(crate) fn new(table: &'a str, connector: &'a ConnectorSpec, changelog: bool, place: &'a Place) -> Opening<'a> {
        let ConnectorSpec { options, columns, primary_key, .. } = connector;
        let options = TableOptions::new(table, options.clone());
        Opening { table: Table { name: table, columns, primary_key, changelog }, options, place }
    }
}

/// A source, sink or lookup connector. The planner calls the first four methods, a worker the others. A connector
/// implements the methods for its [`About::uses`]; in a build without its client library the `open_*` methods keep
/// their defaults.
pub trait Connector: Sync {
    fn about(&self) -> &'static About;

    /// Consumes the options of a source table, and rejects invalid ones. Options for other uses are consumed and
    /// checked too: one table may be read by one statement and written by another.
    fn reads(&self, table: &Table<'_>, options: &mut TableOptions) -> Result<Reads, OptionError> {
        Err(self.refused(table, options))
    }

    fn writes(&self, table: &Table<'_>, options: &mut TableOptions) -> Result<Writes, OptionError> {
        Err(self.refused(table, options))
    }

    fn looks_up(&self, table: &Table<'_>, options: &mut TableOptions) -> Result<LooksUp, OptionError> {
        Err(self.refused(table, options))
    }

    /// Opens the source. `restored`: the positions of all old subtasks; empty at a fresh start.
    fn open_source(
        &self,
        opening: Opening<'_>,
        _: &plan::Source,
        _restored: &[Vec<u8>],
        _: Clock,
    ) -> error::Result<Box<dyn Source>> {
        Err(self.not_built(&opening))
    }

    /// Opens the sink. `schema` excludes `_op`.
    fn open_sink(
        &self,
        opening: Opening<'_>,
        _: &plan::Sink,
        _schema: &Schema,
        _: SinkRestore<'_>,
    ) -> error::Result<Box<dyn Sink>> {
        Err(self.not_built(&opening))
    }

    /// Opens the lookup, and returns the body of the thread that queries the server.
    fn open_lookup(
        &self,
        opening: Opening<'_>,
        _: &plan::LookupJoin,
        _: Clock,
        _: Driver,
    ) -> error::Result<Box<dyn FnOnce() + Send>> {
        Err(self.not_built(&opening))
    }

    /// The error for an unsupported use. The planner rejects such a table before it calls the connector.
    fn refused(&self, table: &Table<'_>, options: &TableOptions) -> OptionError {
        let what = format!("table `{}`: connector '{}' cannot be used in this way", table.name, self.about().name);
        options.error("connector", what)
    }

    fn not_built(&self, opening: &Opening<'_>) -> Error {
        Error::not_built(&format!("table \"{}\": connector '{}'", opening.table.name, self.about().name))
    }
}
