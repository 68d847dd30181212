//! `efctl run -o FORMAT`: how the result of the SELECT is printed.

use ef_proto::connector::SinkConnector;
use ef_proto::plan::{OperatorKind, Plan, PlanOperator};
use ef_proto::schema::DataType;
use ef_worker::connector::ResultFormat;
use std::io::{IsTerminal, stdout};

#[derive(Clone, Copy, clap::ValueEnum)]
pub enum ResultOutput {
    Table,
    Csv,
    Json,
    Changelog,
}

/// Records the format in the plan, if it can show the result.
pub fn set_result_format(plan: &mut Plan, output: Option<ResultOutput>, is_inline_sql: bool) -> Result<(), String> {
    let Some(result) = plan.operators.iter().find(|operator| is_printed_result(operator)) else {
        let refusal = "--output formats the result of a SELECT at the end of the SQL, and there is none; \
                       --summary-json FILE writes the summary of the run";
        return if output.is_some() { Err(refusal.into()) } else { Ok(()) };
    };

    let table = if plan.is_bounded(result.id) { ResultFormat::FittedTable } else { ResultFormat::Table };
    let format = match output {
        Some(ResultOutput::Table) => table,
        Some(ResultOutput::Csv) => check_fits_csv(result).map(|()| ResultFormat::Csv)?,
        Some(ResultOutput::Json) => ResultFormat::Json,
        None if stdout().is_terminal() => table,
        None if is_inline_sql => ResultFormat::Json,
        None | Some(ResultOutput::Changelog) => return Ok(()),
    };
    // The plan of an earlier edition takes the place of this one if only it fits the restored state.
    for config in plan.earlier.iter_mut().map(|earlier| &mut earlier.config).chain([&mut plan.config]) {
        config.insert(ResultFormat::KEY.into(), format.name().into());
    }
    Ok(())
}

fn is_printed_result(operator: &PlanOperator) -> bool {
    matches!(&operator.kind, OperatorKind::Sink(sink) if sink.connector == SinkConnector::Stdout)
}

fn check_fits_csv(result: &PlanOperator) -> Result<(), String> {
    if matches!(&result.kind, OperatorKind::Sink(sink) if sink.changelog) {
        return Err(
            "CSV cannot show updates, and this query over an unbounded table has no final answer; use -o json \
             or -o table, or GROUP BY window_start, window_end"
                .into(),
        );
    }

    match result.schema.fields.iter().find(|field| !is_flat(&field.ty)) {
        Some(field) => Err(format!("CSV cannot show column `{}` of type {}; use -o json", field.name, field.ty)),
        None => Ok(()),
    }
}

fn is_flat(ty: &DataType) -> bool {
    match ty {
        DataType::Row(fields) => fields.iter().all(|field| !field.ty.is_nested()),
        DataType::Array(item) => !item.is_nested(),
        other => !other.is_nested(),
    }
}
