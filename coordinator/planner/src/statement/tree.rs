//! Parsed statements.

use super::pieces::Options;
use crate::text::error::Span;
use crate::text::name::Name;
use crate::text::types::Fit;
use datafusion_sql::sqlparser::ast::{Expr, Query};
use ef_proto::schema::{Field, Schema};

#[derive(Debug)]
pub struct Statement {
    pub kind: Kind,
    pub span: Span,
}

#[derive(Debug)]
pub enum Kind {
    CreateTable(Box<CreateTable>),
    CreateView {
        name: Name,
        columns: Vec<Name>,
        query: Box<Query>,
        unless_exists: bool,
    },
    CreateModel(Box<CreateModel>),
    /// `source` is the string after AS.
    CreateFunction {
        name: Name,
        source: Name,
        unless_exists: bool,
    },
    /// DESCRIBE, whose output is returned as a notice.
    Describe(Name),
    Show(Shown),
    Drop {
        what: Dropped,
        name: Name,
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
        table: Name,
        columns: Vec<Name>,
        query: Box<Query>,
    },
    Query(Box<Query>),
}

/// The objects that SHOW lists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shown {
    Tables,
    Views,
    Models,
    Functions,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dropped {
    Table,
    View,
    Model,
    Function,
}

#[derive(Clone, Debug)]
pub struct CreateTable {
    pub name: Name,
    pub unless_exists: bool,
    pub columns: Vec<ColumnDef>,
    /// The WATERMARK clause: its column, its expression and its position.
    pub watermark: Option<(Name, Expr, Span)>,
    pub primary_key: Vec<Name>,
    pub partitioned_by: Vec<Name>,
    pub options: Options,
    pub like: Option<Like>,
    /// `AS SELECT …`: defines the columns of the table, and fills it.
    pub query: Option<Box<Query>>,
}

impl CreateTable {
    /// A table without columns and clauses.
    pub fn new(name: Name, unless_exists: bool) -> CreateTable {
        CreateTable {
            name,
            unless_exists,
            columns: vec![],
            watermark: None,
            primary_key: vec![],
            partitioned_by: vec![],
            options: Options::default(),
            like: None,
            query: None,
        }
    }
}
#[derive(Clone, Debug)]
pub struct ColumnDef {
    pub name: Name,
    /// How values are truncated or padded to the declared length.
    pub fit: Fit,
    pub kind: ColumnDefKind,
}

#[derive(Clone, Debug)]
pub enum ColumnDefKind {
    Physical(Field),
    Metadata { field: Field, key: String, virtual_: bool },
    Computed { expr: Box<Expr>, span: Span },
}

#[derive(Clone, Debug)]
pub struct Like {
    pub table: Name,
    /// The merge rule for each part, in the order of [`PARTS`].
    pub rules: [Rule; PARTS.len()],
}

impl Like {
    /// Copies all parts of this table; options of the new table take precedence.
    pub fn all_of(table: Name) -> Like {
        let mut rules = [Rule::Including; PARTS.len()];
        rules[OPTIONS] = Rule::Overwriting;
        Like { table, rules }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    /// It is an error if both tables have the part.
    Including,
    Excluding,
    /// The new table's part takes precedence.
    Overwriting,
}

pub const PARTS: [&str; 6] = ["CONSTRAINTS", "GENERATED", "METADATA", "OPTIONS", "PARTITIONS", "WATERMARKS"];

pub const CONSTRAINTS: usize = 0;

pub const GENERATED: usize = 1;

pub const METADATA: usize = 2;

pub const OPTIONS: usize = 3;

pub const PARTITIONS: usize = 4;

pub const WATERMARKS: usize = 5;

#[derive(Clone, Debug)]
pub struct CreateModel {
    pub name: Name,
    pub inputs: Schema,
    /// The output columns, each with its `METADATA` key, if any.
    pub outputs: Vec<(Field, Option<Name>)>,
    pub options: Options,
    pub unless_exists: bool,
}
