//! OBJECT_OF and OBJECT_UPDATE: rows with named fields. The planner has put the names into the result type.

use super::LiteralArguments;
use crate::expr::value::{Kernel, row_of};
use arrow_array::cast::AsArray;
use arrow_array::{Array, ArrayRef};
use ef_proto::function::Builtin;
use ef_proto::schema::DataType;

pub(super) fn kernel(
    function: Builtin,
    ty: &DataType,
    literals: &LiteralArguments,
    args: usize,
) -> Result<Kernel, String> {
    let DataType::Row(fields) = ty else { return Err(format!("{ty} is not a row")) };
    // For each field of the resulting ROW, the index of the argument that sets it. `None`: the field keeps its value.
    let mut from = vec![None; fields.len()];
    for name_at in (1..args).step_by(2) {
        let name =
            literals.text(name_at).ok_or("expected the names of fields as constants in OBJECT_OF or OBJECT_UPDATE")?;
        let field = fields
            .iter()
            .position(|field| field.name == name)
            .ok_or_else(|| format!("{ty} has no `{name}` among its fields"))?;
        from[field] = Some(name_at + 1);
    }

    let ty = ty.clone();
    Ok(Box::new(move |args, rows| {
        let old = if function == Builtin::ObjectUpdate { Some(args[0].to_array(rows)) } else { None };
        let column = |(at, from): (usize, &Option<usize>)| match (from, &old) {
            (Some(argument), _) => Ok(args[*argument].to_array(rows)),
            (None, Some(row)) => Ok(row.as_struct().column(at).clone()),
            (None, None) => Err("a field of OBJECT_OF has no value".to_string()),
        };
        let columns: Vec<ArrayRef> = from.iter().enumerate().map(column).collect::<Result<_, _>>()?;
        row_of(&ty, columns, old.and_then(|row| row.nulls().cloned()), rows)
    }))
}
