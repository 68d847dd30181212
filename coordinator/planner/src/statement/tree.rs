//! The syntax tree of a script's statements. Queries and expressions inside them keep sqlparser's types. In each CREATE
//! statement, `unless_exists` stands for IF NOT EXISTS.

use super::common_parsers::WithOptions;
use crate::text::error::SqlSpan;
use crate::text::name::SpannedName;
use crate::text::types::LengthConstraint;
use datafusion_sql::sqlparser::ast::{Expr, Query};
use ef_proto::schema::{Field, Schema};

/// A parsed SQL statement and its position in the file.
#[derive(Debug)]
pub struct ParsedStatement {
    pub kind: StatementKind,
    pub span: SqlSpan,
}

/// The type of a parsed SQL statement, with its contents.
#[derive(Debug)]
pub enum StatementKind {
    CreateTable(Box<CreateTable>),
    CreateView {
        name: SpannedName,
        columns: Vec<SpannedName>,
        query: Box<Query>,
        unless_exists: bool,
    },
    CreateModel(Box<CreateModel>),
    /// `CREATE FUNCTION`. `source` is the string after AS, such as the path of a WebAssembly module.
    CreateFunction {
        name: SpannedName,
        source: SpannedName,
        unless_exists: bool,
    },
    /// A DESCRIBE statement. Its output is returned among the planner's notices to the user.
    Describe(SpannedName),
    Show(ShowTarget),
    Drop {
        target: DropTarget,
        name: SpannedName,
        if_exists: bool,
    },
    Set {
        key: String,
        value: String,
    },
    Reset {
        key: Option<String>,
    },
    Insert {
        table: SpannedName,
        columns: Vec<SpannedName>,
        query: Box<Query>,
    },
    Query(Box<Query>),
}

/// The kind of object that a SHOW statement lists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ShowTarget {
    Tables,
    Views,
    Models,
    Functions,
}

/// The kind of object that a DROP statement removes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DropTarget {
    Table,
    View,
    Model,
    Function,
}

/// A parsed `CREATE TABLE` statement.
#[derive(Clone, Debug)]
pub struct CreateTable {
    pub name: SpannedName,
    pub unless_exists: bool,
    pub columns: Vec<ColumnDef>,
    /// The WATERMARK clause: its column, its expression and its position.
    pub watermark: Option<(SpannedName, Expr, SqlSpan)>,
    pub primary_key: Vec<SpannedName>,
    pub partitioned_by: Vec<SpannedName>,
    pub options: WithOptions,
    pub like: Option<LikeClause>,
    /// `AS SELECT …`: defines the columns of the table, and fills it.
    pub query: Option<Box<Query>>,
}

impl CreateTable {
    /// A table without columns and clauses.
    pub fn new(name: SpannedName, unless_exists: bool) -> CreateTable {
        CreateTable {
            name,
            unless_exists,
            columns: vec![],
            watermark: None,
            primary_key: vec![],
            partitioned_by: vec![],
            options: WithOptions::default(),
            like: None,
            query: None,
        }
    }
}

/// A column definition in a `CREATE TABLE` statement.
#[derive(Clone, Debug)]
pub struct ColumnDef {
    pub name: SpannedName,
    /// How values are truncated or padded to the declared length.
    pub length_constraint: LengthConstraint,
    pub kind: ColumnDefKind,
}

/// Whether a column definition is physical, METADATA or computed, with the details of each.
#[derive(Clone, Debug)]
pub enum ColumnDefKind {
    Physical(Field),
    Metadata { field: Field, key: String, virtual_: bool },
    Computed { expr: Box<Expr>, span: SqlSpan },
}

/// The `LIKE t (…)` clause of a `CREATE TABLE`, which copies parts of another table's declaration.
#[derive(Clone, Debug)]
pub struct LikeClause {
    pub table: SpannedName,
    /// The merge rule for each part of a table declaration, in the order of [`PARTS`].
    pub rules: [LikeMergeRule; PARTS.len()],
}

impl LikeClause {
    /// A LIKE clause that copies all parts of `table`'s declaration; options of the new table take precedence.
    pub fn including_all(table: SpannedName) -> LikeClause {
        let mut rules = [LikeMergeRule::Including; PARTS.len()];
        rules[OPTIONS] = LikeMergeRule::Overwriting;
        LikeClause { table, rules }
    }
}

/// Whether `CREATE TABLE … LIKE` copies one part of the base table's declaration, such as its options.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LikeMergeRule {
    /// Copies the part from the base table. It is an error if the new table declares it too.
    Including,
    Excluding,
    /// Copies the part from the base table, but the new table's own declaration takes precedence.
    Overwriting,
}

/// The parts of a table declaration that a LIKE clause can name.
pub const PARTS: [&str; 6] = ["CONSTRAINTS", "GENERATED", "METADATA", "OPTIONS", "PARTITIONS", "WATERMARKS"];

// Indices into `PARTS` and `LikeClause::rules`.
pub const CONSTRAINTS: usize = 0;
pub const GENERATED: usize = 1;
pub const METADATA: usize = 2;
pub const OPTIONS: usize = 3;
pub const PARTITIONS: usize = 4;
pub const WATERMARKS: usize = 5;

/// A parsed `CREATE MODEL` statement.
#[derive(Clone, Debug)]
pub struct CreateModel {
    pub name: SpannedName,
    pub inputs: Schema,
    /// The output columns, each with its `METADATA` key, if any.
    pub outputs: Vec<(Field, Option<SpannedName>)>,
    pub options: WithOptions,
    pub unless_exists: bool,
}
