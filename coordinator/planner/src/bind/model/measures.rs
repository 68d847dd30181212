//! Builds the aggregations that compute the metrics of `ML_EVALUATE` and `ML_DRIFT`.
//!
//! `ML_EVALUATE` compares labels with predictions; its input is scored, which means that it has a prediction column.
//! `ML_DRIFT` compares the distribution of each model input (feature) with that in the training data; its input is
//! binned, with one row per feature value and that value's histogram bin. The aggregate `ml_counts` counts the rows in
//! each bin, or in each cell of a confusion matrix.

use crate::functions::{LIBRARY, call_builtin};
use crate::logical::nodes::{TimeAttribute, WINDOW_COLUMNS, WindowTvf};
use crate::logical::time::{TimeAttributeKind, column_time_attribute};
use crate::text::diagnose::convert_datafusion_error;
use crate::text::error::{PlannerError, SqlSpan};
use arrow_schema::DataType as Arrow;
use datafusion_common::{Column, Result};
use datafusion_expr::{Expr, ExprSchemable, Extension, LogicalPlan, LogicalPlanBuilder, cast, lit};
use ef_proto::function::Builtin;
use ef_proto::plan::{Bins, WindowKind};
use std::sync::Arc;

fn call_aggregate(name: &str, value: Expr) -> Expr {
    LIBRARY.aggregates[name].call(vec![value])
}

/// A plan that ends with an aggregation, and its output columns.
struct GroupedPlan {
    plan: LogicalPlanBuilder,
    key_columns: Vec<Expr>,
    result_columns: Vec<Expr>,
}

fn group_and_aggregate(input: LogicalPlan, keys: Vec<Expr>, aggregates: Vec<Expr>) -> Result<GroupedPlan> {
    let key_count = keys.len();
    let named =
        aggregates.into_iter().enumerate().map(|(index, aggregate)| aggregate.alias(format!("__ef_measure_{index}")));
    let plan = LogicalPlanBuilder::from(input).aggregate(keys, named)?;

    let mut key_columns: Vec<Expr> = plan.schema().columns().into_iter().map(Expr::Column).collect();
    let result_columns = key_columns.split_off(key_count);
    Ok(GroupedPlan { plan, key_columns, result_columns })
}

/// Plans `ML_EVALUATE`: a single updating row, with Flink's column `result` and Flink's metric names.
pub fn plan_evaluation_metrics(
    scored: LogicalPlan,
    label: Column,
    prediction: Column,
    is_regression: bool,
) -> Result<LogicalPlan> {
    let label = Expr::Column(label);
    let mut prediction = Expr::Column(prediction);
    // A classifier's floating-point output is taken as the probability of the positive class.
    if !is_regression && prediction.get_type(scored.schema())?.is_floating() {
        prediction = prediction.gt(lit(0.5));
    }

    let has_both = label.clone().is_not_null().and(prediction.clone().is_not_null());
    let rows = LogicalPlanBuilder::from(scored).filter(has_both)?.build()?;
    if is_regression {
        plan_regression_metrics(rows, &label, &prediction)
    } else {
        plan_classification_metrics(rows, &label, &prediction)
    }
}

fn plan_regression_metrics(rows: LogicalPlan, label: &Expr, prediction: &Expr) -> Result<LogicalPlan> {
    let label_value = cast(label.clone(), Arrow::Float64);
    let absolute_error = build_row_loss("ML_MAE", label, prediction);
    let squared_error = build_row_loss("ML_RMSE", label, prediction);
    let relative_error = absolute_error.clone() / null_if_zero(call_builtin(Builtin::Abs, vec![label_value.clone()]));
    let aggregates = vec![
        call_aggregate("avg", absolute_error),
        call_aggregate("avg", squared_error),
        call_aggregate("avg", relative_error),
        call_aggregate("var_pop", label_value),
    ];
    let GroupedPlan { plan, result_columns, .. } = group_and_aggregate(rows, vec![], aggregates)?;

    let [mae, mse, mape, variance] = std::array::from_fn(|index| result_columns[index].clone());
    let rmse = call_builtin(Builtin::Sqrt, vec![mse.clone()]);
    let r2 = lit(1.0) - mse.clone() / null_if_zero(variance);
    project_metrics_as_map(plan, vec![("MAE", mae), ("MSE", mse), ("RMSE", rmse), ("MAPE", mape), ("R2", r2)])
}

fn plan_classification_metrics(rows: LogicalPlan, label: &Expr, prediction: &Expr) -> Result<LogicalPlan> {
    let accuracy = call_aggregate("avg", build_row_loss("ML_ACCURACY", label, prediction));
    let confusion_cell = call_builtin(Builtin::MlCell, vec![lit("ML_F1"), label.clone(), prediction.clone()]);
    let GroupedPlan { plan, result_columns, .. } =
        group_and_aggregate(rows, vec![], vec![accuracy, call_aggregate("ml_counts", confusion_cell)])?;

    let [accuracy, confusion_matrix] = std::array::from_fn(|index| result_columns[index].clone());
    let mut metrics = vec![("Accuracy", accuracy)];
    for (name, function) in [("Precision", "ML_PRECISION"), ("Recall", "ML_RECALL"), ("F1", "ML_F1")] {
        metrics
            .push((name, call_builtin(Builtin::MlMetric, vec![lit(function), confusion_matrix.clone(), lit("macro")])));
    }
    project_metrics_as_map(plan, metrics)
}

fn build_row_loss(metric: &str, label: &Expr, prediction: &Expr) -> Expr {
    call_builtin(Builtin::MlLoss, vec![lit(metric), label.clone(), prediction.clone()])
}

fn null_if_zero(value: Expr) -> Expr {
    LIBRARY.scalars["nullif"].call(vec![value, lit(0.0)])
}

fn project_metrics_as_map(plan: LogicalPlanBuilder, metrics: Vec<(&str, Expr)>) -> Result<LogicalPlan> {
    let (names, values): (Vec<Expr>, Vec<Expr>) = metrics.into_iter().map(|(name, value)| (lit(name), value)).unzip();
    let map = LIBRARY.scalars["map"]
        .call(vec![call_builtin(Builtin::MakeArray, names), call_builtin(Builtin::MakeArray, values)]);
    plan.project([map.alias("result")])?.build()
}

/// Plans `ML_DRIFT`: one row per tumbling window, model input and version. `binned` has [`Bins::added`] as its last
/// columns.
pub fn plan_drift_metrics(
    binned: LogicalPlan,
    (size_ms, size_span): (i64, SqlSpan),
    zone: Option<String>,
    span: SqlSpan,
) -> std::result::Result<LogicalPlan, PlannerError> {
    if size_ms <= 0 {
        let error = PlannerError::new(
            "ML_DRIFT with a length of zero or less is not possible: its window must be longer than 0",
            size_span,
        );
        return Err(error.hint("accepted: an INTERVAL of at least one millisecond"));
    }

    let time = find_time_column(&binned, TimeAttributeKind::Event)
        .map(TimeAttribute::Event)
        .or_else(|| find_time_column(&binned, TimeAttributeKind::Processing).map(TimeAttribute::Processing));
    let Some(time) = time else {
        let error = PlannerError::new("ML_DRIFT over rows without a time attribute is not supported", span);
        return Err(error.hint("accepted: a table with a WATERMARK, or with a column AS PROCTIME()"));
    };

    assign_tumbling_windows(binned, time, size_ms, zone, span)
        .and_then(aggregate_drift_metrics)
        .map_err(|error| convert_datafusion_error(error, span))
}

fn find_time_column(plan: &LogicalPlan, kind: TimeAttributeKind) -> Option<Column> {
    let columns = plan.schema().columns();
    let index = (0..columns.len()).find(|index| column_time_attribute(plan, *index) == Ok(kind))?;
    Some(columns[index].clone())
}

fn assign_tumbling_windows(
    binned: LogicalPlan,
    time: TimeAttribute,
    size_ms: i64,
    zone: Option<String>,
    span: SqlSpan,
) -> Result<LogicalPlan> {
    // Keep only the columns added by the histogram binning step of `ML_DRIFT`, so that no input column can clash with
    // `window_start` or another window column.
    let columns = binned.schema().columns();
    let bin_columns = &columns[columns.len() - Bins::added().len()..];
    let projection = bin_columns.iter().chain([time.column()]).cloned().map(Expr::Column);
    let input = LogicalPlanBuilder::from(binned).project(projection)?.build()?;

    let window = WindowKind::Tumble { size_ms, offset_ms: 0 };
    let node = WindowTvf::try_new(input, window, time, vec![], span, zone.or(Some("UTC".into())))?;
    Ok(LogicalPlan::Extension(Extension { node: Arc::new(node) }))
}

/// `windowed` is the result of [`assign_tumbling_windows`].
fn aggregate_drift_metrics(windowed: LogicalPlan) -> Result<LogicalPlan> {
    let inputs: Vec<Expr> = windowed.schema().columns().into_iter().map(Expr::Column).collect();
    // `training_shares` holds each bin's share of the training data.
    let [feature, version, training_shares, bin, _row_time, window_start, window_end, window_time] =
        std::array::from_fn(|index| inputs[index].clone());
    let keys = vec![window_start, window_end, window_time, feature, version, training_shares];
    let GroupedPlan { plan, key_columns, result_columns } =
        group_and_aggregate(windowed, keys, vec![call_aggregate("ml_counts", bin)])?;

    let [window_start, window_end, window_time, feature, version, training_shares] =
        std::array::from_fn(|index| key_columns[index].clone());
    let bin_counts = &result_columns[0];
    let drift_metric = |name: &str| {
        call_builtin(Builtin::MlDrift, vec![lit(name), bin_counts.clone(), training_shares.clone()]).alias(name)
    };

    let [start_name, end_name, time_name] = WINDOW_COLUMNS;
    let outputs = [
        window_start.alias(start_name),
        window_end.alias(end_name),
        window_time.alias(time_name),
        feature.alias("feature"),
        version.alias("version"),
        // The population stability index.
        drift_metric("psi"),
        drift_metric("missing"),
    ];
    plan.project(outputs)?.build()
}
