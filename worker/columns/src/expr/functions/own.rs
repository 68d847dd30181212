//! Calls of user-defined functions from the plan's modules.

use super::Compiled;
use crate::error::Result;
use crate::expr::node::Node;
use crate::expr::value::{Kernel, Value};
use crate::module::Function;
use arrow_array::ArrayRef;
use ef_proto::expr::Expr;
use ef_proto::schema::DataType;

pub(super) fn compile(
    reference: &str,
    args: &[Expr],
    ty: &DataType,
    node: &mut dyn FnMut(&Expr) -> Result<Node>,
) -> Result<Compiled> {
    let function = Function::find(reference)?;
    let args = args.iter().map(node).collect::<Result<Vec<_>>>()?;
    let ty = ty.clone();
    let kernel: Kernel = Box::new(move |args: &[Value], rows: usize| {
        let columns: Vec<ArrayRef> = args.iter().map(|arg| arg.to_array(rows)).collect();
        function.call("", (&columns, rows), None, &ty)
    });
    Ok(Compiled::Kernel { kernel, args, pure: true })
}
