//! Casts the rows of a query to the columns of its target table.

use crate::functions::core;
use crate::logical::catalog::{CatalogTable, WHOLE_SECONDS};
use crate::text::diagnose::from_datafusion;
use crate::text::error::PlannerError;
use crate::text::name::SpannedName;
use crate::text::types::{LengthConstraint, closed};
use datafusion_common::ScalarValue;
use datafusion_expr::{Cast, Expr, LogicalPlan, LogicalPlanBuilder, TryCast, lit};
use ef_proto::function::{Builtin, decimal};
use ef_proto::schema::{DataType, Field};

/// Whether every value of `from` fits a decimal with this precision and scale, even after rounding.
fn holds((precision, scale): (u8, i8), from: &DataType) -> bool {
    let whole = |precision: u8, scale: i8| i32::from(precision) - i32::from(scale);
    decimal::digits(from)
        .is_some_and(|(digits, behind)| whole(precision, scale) >= whole(digits, behind) + i32::from(scale < behind))
}

/// Truncates or pads a string to the length of its column, and removes the fraction of a TIMESTAMP(0), as in Flink.
fn fitted(value: Expr, fit: LengthConstraint) -> Expr {
    let number = |n: u64| lit(i32::try_from(n).unwrap_or(i32::MAX));
    match fit {
        LengthConstraint::Most(n) if n < i32::MAX as u64 => core(Builtin::Substring, vec![value, lit(1), number(n)]),
        LengthConstraint::Exactly(n) => {
            let cut = core(Builtin::Substring, vec![value, lit(1), number(n)]);
            core(Builtin::Rpad, vec![cut, number(n), lit(" ")])
        }
        LengthConstraint::Digits(0) => core(Builtin::FloorTime, vec![lit("SECOND"), value]),
        // Timestamps of other precisions keep all digits of their storage unit.
        LengthConstraint::Digits(_) | LengthConstraint::Most(_) | LengthConstraint::Any => value,
    }
}

/// Reorders and casts a query's columns to match those of the table that it inserts into.
pub fn fit(
    plan: LogicalPlan,
    table: &CatalogTable,
    name: &SpannedName,
    columns: &[SpannedName],
) -> Result<LogicalPlan, PlannerError> {
    let sink = table.sink_schema();
    let found = plan.schema().fields().len();
    // The index of the target column for each column of the query.
    let targets: Vec<usize> = if columns.is_empty() {
        (0..sink.len()).collect()
    } else {
        let mut targets = Vec::with_capacity(columns.len());
        for column in columns {
            let Some(target) = sink.index_of(&column.text) else {
                return Err(column.unknown("column", sink.fields.iter().map(|field| field.name.as_str())));
            };
            if targets.contains(&target) {
                return Err(PlannerError::new(format!("column `{}` is listed twice", column.text), column.span));
            }
            targets.push(target);
        }
        targets
    };

    let list = |fields: &[Field]| fields.iter().map(|f| format!("{} {}", f.name, f.ty)).collect::<Vec<_>>().join(", ");
    if targets.len() != found {
        let wanted: Vec<Field> = targets.iter().map(|target| sink.fields[*target].clone()).collect();
        return Err(PlannerError::new(
            format!("table `{}` takes {} columns, the query gives {found}", name.text, targets.len()),
            name.span,
        )
        .hint(format!("accepted: {}", list(&wanted))));
    }

    let mut exprs = Vec::with_capacity(sink.len());
    for (i, field) in sink.fields.iter().enumerate() {
        let null = || lit(ScalarValue::Null);
        let Some(at) = targets.iter().position(|target| *target == i) else {
            if !field.nullable {
                return Err(PlannerError::new(
                    format!("column `{}` is NOT NULL and gets no value", field.name),
                    name.span,
                ));
            }
            exprs.push(Expr::Cast(Cast::new(Box::new(null()), field.ty.to_arrow())).alias(&field.name));
            continue;
        };

        let (qualifier, source) = plan.schema().qualified_field(at);
        let column = Expr::Column(datafusion_common::Column::from((qualifier, source)));
        let from = closed(source.data_type()).map_err(|error| from_datafusion(error, name.span))?;
        if !from.casts_implicitly(&field.ty) {
            return Err(PlannerError::new(
                format!(
                    "column `{}` of table `{}` is {}, column {} of the query (`{}`) is {from}",
                    field.name,
                    name.text,
                    field.ty,
                    at + 1,
                    source.name()
                ),
                name.span,
            )
            .hint(format!("accepted: CAST(… AS {})", field.ty)));
        }

        let to = field.ty.to_arrow();
        let expr = match (&from, &field.ty) {
            _ if *source.data_type() == to => column,
            // A number with too many digits for the column becomes NULL, as in Flink, instead of failing the job.
            (from, DataType::Decimal { precision, scale }) if !holds((*precision, *scale), from) => {
                Expr::TryCast(TryCast::new(Box::new(column), to))
            }
            _ => Expr::Cast(Cast::new(Box::new(column), to)),
        };

        let fit = match table.column(&field.name).map_or(LengthConstraint::Any, |column| column.fit) {
            LengthConstraint::Digits(_) if source.metadata().contains_key(WHOLE_SECONDS) => LengthConstraint::Any,
            fit => fit,
        };
        exprs.push(fitted(expr, fit).alias(&field.name));
    }

    LogicalPlanBuilder::from(plan)
        .project(exprs)
        .and_then(LogicalPlanBuilder::build)
        .map_err(|error| from_datafusion(error, name.span))
}
