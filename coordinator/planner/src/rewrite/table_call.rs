//! Calls in FROM that are extracted from the syntax tree and planned separately.

use super::pattern::{MatchRecognizeClause, ParsedTieBreak};
use crate::logical::udf_signature::ProcessSignature;
use crate::text::error::SqlSpan;
use datafusion_sql::sqlparser::ast::{Expr, Ident, ObjectName, ObjectNamePart, TableAlias, TableFactor};

/// A call that is extracted from a query's syntax tree and planned separately: a table function or MATCH_RECOGNIZE in
/// FROM, or a set operation. A placeholder table with the name [`TableCall::placeholder_name`] takes its place in the
/// tree.
#[derive(Clone, Debug)]
pub struct TableCall {
    /// The function's name in upper case.
    pub function: String,
    pub input: TableFactor,
    /// The right side of a set operation.
    pub right_input: Option<TableFactor>,
    pub recognize: Option<Box<MatchRecognizeClause>>,
    pub process: Option<Box<ParsedProcessCall>>,
    pub partition_by: Vec<Ident>,
    /// The table function's arguments after its input table.
    pub args: Vec<TableCallArgument>,
    pub span: SqlSpan,
}

impl TableCall {
    /// A call of `function` with the table `input` as its only argument.
    pub fn new(function: &str, input: TableFactor, span: SqlSpan) -> TableCall {
        let function = function.into();
        TableCall {
            function,
            input,
            right_input: None,
            recognize: None,
            process: None,
            partition_by: vec![],
            args: vec![],
            span,
        }
    }

    /// The name of the placeholder table that stands for the n-th table function call of a query.
    pub fn placeholder_name(call_index: usize) -> ObjectName {
        Ident::new(format!("{PLACEHOLDER_PREFIX}{call_index}")).into()
    }

    pub fn index_from_placeholder_name(name: &ObjectName) -> Option<usize> {
        match name.0.as_slice() {
            [ObjectNamePart::Identifier(ident)] => ident.value.strip_prefix(PLACEHOLDER_PREFIX)?.parse().ok(),
            _ => None,
        }
    }
}

/// The parts of a call that only a process table function has.
#[derive(Clone, Debug)]
pub struct ParsedProcessCall {
    /// The function's name in `CREATE FUNCTION`.
    pub name: String,
    /// The name by which workers find the function.
    pub reference: String,
    pub signature: ProcessSignature,
    pub order_by: Vec<ParsedTieBreak>,
    /// One for each declared argument.
    pub arguments: Vec<Expr>,
    pub on_time: Option<Ident>,
    pub uid: String,
}

/// An argument of a table function call, other than its input table.
#[derive(Clone, Debug)]
pub struct TableCallArgument {
    /// The name of the parameter that the argument fills.
    pub parameter: &'static str,
    pub value: ArgumentValue,
    pub span: SqlSpan,
}

/// The parsed value of a table function's argument.
#[derive(Clone, Debug)]
pub enum ArgumentValue {
    Descriptor(Vec<Ident>),
    /// A numeric literal, or an INTERVAL in milliseconds.
    Number(i64),
    /// A year-month INTERVAL, which only the windows TUMBLE, HOP and CUMULATE take.
    Months(i64),
    /// A MAP of strings.
    StringMap(Vec<(String, String)>),
    Text(String),
    Model(String),
}

const PLACEHOLDER_PREFIX: &str = "__ef_table_call_";

pub fn table_factor_from_name(name: ObjectName, alias: Option<TableAlias>) -> TableFactor {
    TableFactor::Table {
        name,
        alias,
        args: None,
        with_hints: vec![],
        version: None,
        with_ordinality: false,
        partitions: vec![],
        json_path: None,
        sample: None,
        index_hints: vec![],
    }
}
