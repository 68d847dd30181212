//! Reads the arguments of a table function that runs as one operator, and builds its plan node.

use crate::logical::nodes::{OperatorNode, TableOperator};
use crate::rewrite::table_call::{ArgumentValue, TableCall};
use crate::text::diagnose::convert_datafusion_error;
use crate::text::error::PlannerError;
use datafusion_common::Column;
use datafusion_expr::{Extension, LogicalPlan};
use datafusion_sql::sqlparser::ast::Ident;
use ef_proto::schema::DataType;
use std::sync::Arc;

pub(super) fn build_operator_node(
    call: &TableCall,
    input: LogicalPlan,
    operator: impl TableOperator + 'static,
    args: Vec<Column>,
) -> Result<LogicalPlan, PlannerError> {
    let node = OperatorNode::try_new(input, Arc::new(operator), args, call.span)
        .map_err(|error| convert_datafusion_error(error, call.span))?;
    Ok(LogicalPlan::Extension(Extension { node: Arc::new(node) }))
}

pub(super) fn column_type(input: &LogicalPlan, column: &Column) -> DataType {
    let field = input.schema().maybe_index_of_column(column).map(|index| input.schema().field(index));
    field.and_then(|field| DataType::from_arrow(field.data_type())).unwrap_or(DataType::Null)
}

pub(super) fn descriptor_columns<'a>(call: &'a TableCall, parameter: &str) -> &'a [Ident] {
    match call.args.iter().find(|arg| arg.parameter == parameter).map(|arg| &arg.value) {
        Some(ArgumentValue::Descriptor(columns)) => columns,
        _ => &[],
    }
}

pub(super) fn time_column_argument(call: &TableCall) -> Result<&Ident, PlannerError> {
    let [ident] = descriptor_columns(call, "TIMECOL") else {
        let message = format!("{} takes one time column", call.function);
        return Err(PlannerError::new(message, call.span).hint("accepted: DESCRIPTOR(ts)"));
    };
    Ok(ident)
}
