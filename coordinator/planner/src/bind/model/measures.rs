//! The aggregates of `ML_EVALUATE` and `ML_DRIFT`, over scored or binned rows.

use crate::functions::{LIBRARY, core};
use crate::logical::nodes::{TimeAttribute, WINDOW_COLUMNS, WindowTvf};
use crate::logical::time::{TimeAttributeKind, attribute};
use crate::text::diagnose::from_datafusion;
use crate::text::error::{PlannerError, SqlSpan};
use arrow_schema::DataType as Arrow;
use datafusion_common::{Column, Result};
use datafusion_expr::{Expr, ExprSchemable, Extension, LogicalPlan, LogicalPlanBuilder, cast, lit};
use ef_proto::function::Builtin;
use ef_proto::plan::{Bins, WindowKind};
use std::sync::Arc;

fn aggregate(name: &str, value: Expr) -> Expr {
    LIBRARY.aggregates[name].call(vec![value])
}

/// The plan that groups by `keys`, and its columns: the keys, then the aggregates.
fn grouped(input: LogicalPlan, keys: Vec<Expr>, aggregates: Vec<Expr>) -> Result<(LogicalPlanBuilder, Vec<Expr>)> {
    let named = aggregates.into_iter().enumerate().map(|(at, aggregate)| aggregate.alias(format!("__ef_measure_{at}")));
    let grouped = LogicalPlanBuilder::from(input).aggregate(keys, named)?;
    let columns = grouped.schema().columns().into_iter().map(Expr::Column).collect();
    Ok((grouped, columns))
}

/// Plans `ML_EVALUATE`: a single updating row, with Flink's column `result` and Flink's metric names.
pub fn evaluate(scored: LogicalPlan, label: Column, prediction: Column, is_regression: bool) -> Result<LogicalPlan> {
    let label = Expr::Column(label);
    let mut prediction = Expr::Column(prediction);
    if !is_regression && prediction.get_type(scored.schema())?.is_floating() {
        prediction = prediction.gt(lit(0.5));
    }

    let judged = |builtin, metric: &str| core(builtin, vec![lit(metric), label.clone(), prediction.clone()]);
    let mean = |metric: &str| aggregate("avg", judged(Builtin::MlLoss, metric));
    let is_judged = label.clone().is_not_null().and(prediction.clone().is_not_null());
    let rows = LogicalPlanBuilder::from(scored).filter(is_judged)?.build()?;

    let (plan, metrics) = if is_regression {
        let number = cast(label.clone(), Arrow::Float64);
        let not_zero = |value: Expr| LIBRARY.scalars["nullif"].call(vec![value, lit(0.0)]);
        let relative = judged(Builtin::MlLoss, "ML_MAE") / not_zero(core(Builtin::Abs, vec![number.clone()]));
        let aggregates =
            vec![mean("ML_MAE"), mean("ML_RMSE"), aggregate("avg", relative), aggregate("var_pop", number)];
        let (plan, columns) = grouped(rows, vec![], aggregates)?;
        let [mae, mse, mape, variance] = std::array::from_fn(|at| columns[at].clone());
        let rmse = core(Builtin::Sqrt, vec![mse.clone()]);
        let r2 = lit(1.0) - mse.clone() / not_zero(variance);
        (plan, vec![("MAE", mae), ("MSE", mse), ("RMSE", rmse), ("MAPE", mape), ("R2", r2)])
    } else {
        let counts = aggregate("ml_counts", judged(Builtin::MlCell, "ML_F1"));
        let (plan, columns) = grouped(rows, vec![], vec![mean("ML_ACCURACY"), counts])?;
        let of = |metric: &str| core(Builtin::MlMetric, vec![lit(metric), columns[1].clone(), lit("macro")]);
        let precision = of("ML_PRECISION");
        let recall = of("ML_RECALL");
        (
            plan,
            vec![("Accuracy", columns[0].clone()), ("Precision", precision), ("Recall", recall), ("F1", of("ML_F1"))],
        )
    };

    let (names, values): (Vec<Expr>, Vec<Expr>) = metrics.into_iter().map(|(name, value)| (lit(name), value)).unzip();
    let result = LIBRARY.scalars["map"].call([names, values].map(|items| core(Builtin::MakeArray, items)).into());
    plan.project([result.alias("result")])?.build()
}

/// Plans `ML_DRIFT`: one row per tumbling window, model input and version. `binned` has [`Bins::added`] as its last columns.
pub fn drift(
    binned: LogicalPlan,
    (size_ms, size_at): (i64, SqlSpan),
    zone: Option<String>,
    span: SqlSpan,
) -> std::result::Result<LogicalPlan, PlannerError> {
    if size_ms <= 0 {
        let error = PlannerError::new(
            "ML_DRIFT with a length of zero or less is not possible: its window must be longer than 0",
            size_at,
        );
        return Err(error.hint("accepted: an INTERVAL of at least one millisecond"));
    }

    let columns = binned.schema().columns();
    let with =
        |wanted| (0..columns.len()).find(|at| attribute(&binned, *at) == Ok(wanted)).map(|at| columns[at].clone());
    let event = with(TimeAttributeKind::Event).map(TimeAttribute::Event);
    let Some(time) = event.or_else(|| with(TimeAttributeKind::Processing).map(TimeAttribute::Processing)) else {
        let error = PlannerError::new("ML_DRIFT over rows without a time attribute is not supported", span);
        return Err(error.hint("accepted: a table with a WATERMARK, or with a column AS PROCTIME()"));
    };

    let planned = || {
        // Keep only the columns added by the histogram binning step of `ML_DRIFT`, so that no input column can clash
        // with `window_start` or another window column.
        let added = &columns[columns.len() - Bins::added().len()..];
        let kept = added.iter().chain([time.column()]).cloned().map(Expr::Column);
        let kept = LogicalPlanBuilder::from(binned.clone()).project(kept)?.build()?;
        let window = WindowKind::Tumble { size_ms, offset_ms: 0 };
        let zone = zone.or(Some("UTC".into()));
        let node = Arc::new(WindowTvf::try_new(kept, window, time, vec![], span, zone)?);
        let windowed = LogicalPlan::Extension(Extension { node });
        let all: Vec<Expr> = windowed.schema().columns().into_iter().map(Expr::Column).collect();
        let [feature, version, shares, bin, _, start, end, time] = std::array::from_fn(|at| all[at].clone());
        let keys = vec![start, end, time, feature, version, shares];
        let (plan, columns) = grouped(windowed, keys, vec![aggregate("ml_counts", bin)])?;
        let names = WINDOW_COLUMNS.into_iter().chain(["feature", "version"]);
        let keys = columns.iter().zip(names).map(|(column, name)| column.clone().alias(name));
        let drift_metric =
            |name| core(Builtin::MlDrift, vec![lit(name), columns[6].clone(), columns[5].clone()]).alias(name);
        plan.project(keys.chain(["psi", "missing"].map(drift_metric)))?.build()
    };
    planned().map_err(|error| from_datafusion(error, span))
}
