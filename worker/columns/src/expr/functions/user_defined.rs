//! Calls of user-defined functions from the plan's modules.

use super::CompiledCall;
use crate::error::Result;
use crate::expr::node::ExprNode;
use crate::expr::value::{ColumnOrConstant, Kernel};
use crate::module::ModuleFunction;
use arrow_array::ArrayRef;
use ef_proto::expr::Expr;
use ef_proto::schema::DataType;

pub(super) fn compile(
    reference: &str,
    args: &[Expr],
    ty: &DataType,
    node: &mut dyn FnMut(&Expr) -> Result<ExprNode>,
) -> Result<CompiledCall> {
    let function = ModuleFunction::find(reference)?;
    let args = args.iter().map(node).collect::<Result<Vec<_>>>()?;
    let ty = ty.clone();
    let kernel: Kernel = Box::new(move |args: &[ColumnOrConstant], rows: usize| {
        let columns: Vec<ArrayRef> = args.iter().map(|arg| arg.to_array(rows)).collect();
        function.call("", (&columns, rows), None, &ty)
    });
    Ok(CompiledCall::Kernel { kernel, args, pure: true })
}
