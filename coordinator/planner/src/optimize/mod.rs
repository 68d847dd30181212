//! DataFusion's analyzer, and the rules of its optimizer that suit unbounded streams.
//!
//! Omitted on purpose: limits and sorts (refused before), SingleDistinctToGroupBy (it makes two changelogs instead of
//! one aggregate), FilterNullJoinKeys (joins skip NULL keys), lateral joins (refused before), rules that replace a table
//! without matching rows by an empty relation (such a job must run and write nothing), and rules that pull leaf
//! expressions below filters (sources decode whole columns anyway).

pub mod align;
mod common_expressions;
pub mod decorrelate;
pub mod divisors;
mod filters;
pub mod global_aggregates;
pub mod join_keys;
pub mod subquery_predicates;
mod time_series;

use crate::logical::{opaque, size};
use datafusion_common::config::ConfigOptions;
use datafusion_common::{DFSchemaRef, DataFusionError, Result};
use datafusion_expr::simplify::SimplifyContext;
use datafusion_expr::{Expr, LogicalPlan};
use datafusion_optimizer::analyzer::Analyzer;
use datafusion_optimizer::decorrelate_predicate_subquery::DecorrelatePredicateSubquery;
use datafusion_optimizer::eliminate_cross_join::EliminateCrossJoin;
use datafusion_optimizer::eliminate_duplicated_expr::EliminateDuplicatedExpr;
use datafusion_optimizer::eliminate_outer_join::EliminateOuterJoin;
use datafusion_optimizer::optimize_projections::OptimizeProjections;
use datafusion_optimizer::optimize_unions::OptimizeUnions;
use datafusion_optimizer::replace_distinct_aggregate::ReplaceDistinctWithAggregate;
use datafusion_optimizer::scalar_subquery_to_join::ScalarSubqueryToJoin;
use datafusion_optimizer::simplify_expressions::{ExprSimplifier, SimplifyExpressions};
use datafusion_optimizer::{Optimizer, OptimizerContext, OptimizerRule};
use std::sync::{Arc, LazyLock};

/// Checks types and inserts the casts that they need.
pub fn analyze(plan: LogicalPlan) -> Result<LogicalPlan> {
    Analyzer::new().execute_and_check(align::plan(plan)?, &OPTIONS, |_, _| {})
}

/// Optimises the plan for lowering. If DataFusion's rules leave a subquery, [`decorrelate`] replaces it by joins first.
/// `local` means that the session's time zone is not UTC, so DataFusion must not evaluate casts between local times and
/// instants.
pub fn optimize(plan: LogicalPlan, local: bool) -> Result<LogicalPlan> {
    // Only a plan with subqueries may have to be optimised a second time, so clone only such a plan: shared ownership
    // would make the rules copy every node.
    if !decorrelate::has_subquery(&plan)? {
        return by_rules(plan, local);
    }

    let plan = global_aggregates::join(plan)?;
    let optimized = by_rules(plan.clone(), local);
    if matches!(&optimized, Ok(done) if decorrelate::is_done(&plan, done)?) && !decorrelate::loses_rows(&plan)? {
        return optimized;
    }

    for all in [false, true] {
        let without = match decorrelate::plan(plan.clone(), all) {
            Err(too_large @ DataFusionError::External(_)) => return Err(too_large),
            without => without.and_then(analyze).and_then(|plan| by_rules(plan, local)),
        };
        if let Ok(done) = without
            && decorrelate::is_done(&plan, &done)?
        {
            return Ok(done);
        }
    }
    optimized
}

fn by_rules(plan: LogicalPlan, local: bool) -> Result<LogicalPlan> {
    let plan = if local { opaque::hide_times(plan)? } else { plan };
    let has_subquery = decorrelate::has_subquery(&plan)?;
    let mut rules: Vec<Arc<dyn OptimizerRule + Send + Sync>> = vec![
        Arc::new(OptimizeUnions::new()),
        Arc::new(SimplifyExpressions::new()),
        Arc::new(ReplaceDistinctWithAggregate::new()),
        Arc::new(DecorrelatePredicateSubquery::new()),
        Arc::new(ScalarSubqueryToJoin::new()),
        Arc::new(join_keys::ExtractEqual::default()),
        Arc::new(EliminateDuplicatedExpr::new()),
        Arc::new(EliminateCrossJoin::new()),
        Arc::new(EliminateOuterJoin::new()),
        Arc::new(filters::PushDownSmallFilter::default()),
        Arc::new(common_expressions::ShareCommonExpressions::default()),
        Arc::new(OptimizeProjections::new()),
    ];
    if has_subquery {
        // It must follow `SimplifyExpressions`, and precede the rules that turn subqueries into joins.
        rules.insert(2, Arc::new(global_aggregates::JoinSimplified));
    }
    let config = OptimizerContext::new_with_config_options(OPTIONS.clone()).without_query_execution_start_time();
    let optimizer = Optimizer::with_rules(rules);

    let optimized = time_series::keep_aggregates(plan, &|plan| optimizer.optimize(plan, &config, |_, _| {}))?;
    join_keys::finish(optimized, &config)
}

/// The planner's options: Flink's names keep their case, decimal literals are exact, strings are plain Utf8.
pub static OPTIONS: LazyLock<Arc<ConfigOptions>> = LazyLock::new(|| {
    let mut options = ConfigOptions::default();
    options.sql_parser.parse_float_as_decimal = true;
    options.sql_parser.enable_ident_normalization = false;
    options.sql_parser.map_string_types_to_utf8view = false;
    options.sql_parser.collect_spans = true;
    options.optimizer.skip_failed_rules = false;
    options.optimizer.filter_null_join_keys = false;
    // All scalar subqueries become joins.
    options.optimizer.enable_physical_uncorrelated_scalar_subquery = false;
    Arc::new(options)
});

/// Coerces the types of an expression and folds its constants.
pub fn typed(expr: Expr, schema: &DFSchemaRef) -> datafusion_common::Result<Expr> {
    size::expression(&expr, &expr)?;
    let expr = align::expr(expr, schema)?;
    let info = SimplifyContext::builder().with_schema(schema.clone()).with_config_options(OPTIONS.clone()).build();
    let simplifier = ExprSimplifier::new(info);
    simplifier.coerce(expr, schema).and_then(|expr| simplifier.simplify(expr))
}
