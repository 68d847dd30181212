//! What each kind of operator says of itself. Validation, `efctl explain`, ids and the planner ask these questions, and none of
//! them lists the kinds.

use super::Time;
use super::validate::column;
use crate::expr::Expr;
use crate::model::Reference;
use crate::schema::{DataType, Schema};

pub trait Describe {
    fn facts(&self) -> Facts;

    /// The columns that it makes, or why it can make none of these inputs.
    fn output(&self, inputs: &[Schema]) -> Result<Vec<Column>, String>;

    /// The text that its id is made from: what it does, whatever feeds it. It never changes.
    fn identity(&self) -> String;

    /// For tables of operators: `WindowAggregate(TUMBLE(10 s) by auction)`.
    fn label(&self, output: &Schema) -> String;

    /// For `efctl explain`: what it does in terms of its inputs' columns. `given`: its connector as it was written, where only
    /// workers know all of it.
    fn text(&self, inputs: &[Schema], output: &Schema, given: Option<String>) -> String;

    /// All expressions, to be changed.
    fn expressions(&mut self) -> Vec<&mut Expr> {
        vec![]
    }

    /// What the values of new columns are made from, for an operator that adds columns to each row: in terms of the columns'
    /// names, as their positions change with the text of the job.
    fn added(&self, _input: &Schema) -> String {
        self.identity()
    }

    /// The model of the registry whose versions the operator follows.
    fn reference(&self) -> Option<&Reference> {
        None
    }
}

pub struct Facts {
    /// What it needs of each of its inputs.
    pub inputs: Vec<Input>,
    pub changes: Changes,
    /// The clock that rows wait for, or that puts them into windows.
    pub time: Option<Time>,
    /// What SQL calls it.
    pub sql: &'static str,
}

impl Facts {
    /// Of an operator that has plain rows and no clock.
    pub fn new(inputs: Vec<Input>) -> Facts {
        Facts { inputs, changes: Changes::None, time: None, sql: "a query" }
    }
}

/// What an operator needs of an input.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Input {
    pub rows: Rows,
    /// Whether the rows must be a changelog. None: they may be.
    pub changelog: Option<bool>,
}

/// Which subtask gets which rows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Rows {
    Any,
    /// Rows with equal values in these columns meet in one subtask, which keeps state for them. No columns: all rows.
    ByKey(Vec<usize>),
    /// Each subtask keeps all rows.
    All,
}

impl Input {
    pub fn any(changelog: bool) -> Input {
        Input { rows: Rows::Any, changelog: Some(changelog) }
    }

    pub fn by_key(keys: impl IntoIterator<Item = usize>, changelog: bool) -> Input {
        Input { rows: Rows::ByKey(keys.into_iter().collect()), changelog: Some(changelog) }
    }
}

/// What the rows of an operator do to rows before them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Changes {
    /// Nothing: they are no changelog.
    None,
    /// Nothing, though they are a changelog.
    Inserts,
    /// They take rows back if the inputs do.
    AsInputs,
    /// They take rows back.
    Updates,
}

/// A column that an operator makes.
#[derive(Clone, Debug, PartialEq)]
pub struct Column {
    pub ty: DataType,
    pub origin: Origin,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Origin {
    /// A column of an input, as it is: the input, and its column.
    Input(usize, usize),
    /// The same, but NULL where the input has no row that goes with those of the other.
    Outer(usize, usize),
    /// Computed from these columns of the first input. The text is for people: `UNNEST({})`, with their expression in the braces.
    Made(Vec<usize>, String),
}

impl Column {
    /// A column that no value of the input can be read off.
    pub fn new(ty: DataType) -> Column {
        Column::made(ty, vec![], "")
    }

    pub fn made(ty: DataType, from: Vec<usize>, text: impl Into<String>) -> Column {
        Column { ty, origin: Origin::Made(from, text.into()) }
    }

    /// Columns of the first input. `what`: they are, for the error if one does not exist.
    pub fn picked(input: &Schema, columns: &[usize], what: &str) -> Result<Vec<Column>, String> {
        let pick = |at: &usize| Ok(Column { ty: column(input, *at, what)?.clone(), origin: Origin::Input(0, *at) });
        columns.iter().map(pick).collect()
    }

    /// The first columns of an input.
    pub fn passed(input: usize, schema: &Schema, count: usize) -> impl Iterator<Item = Column> {
        let fields = schema.fields.iter().take(count).enumerate();
        fields.map(move |(at, field)| Column { ty: field.ty.clone(), origin: Origin::Input(input, at) })
    }
}
