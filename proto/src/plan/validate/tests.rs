//! Tests each rule with a valid plan that is changed to break it, and checks the error message.

use super::*;
use crate::wire::tests::valid;

/// A function that edits a valid plan so that it breaks one rule.
type Change = fn(&mut Plan);

/// Returns the operator with this id in the test plan: 1 source, 2 calc, 3 window aggregate, 4 window assign, 5 window
/// join, 6 predict, 7 group aggregate, 8 to 10 and 12 sinks, 11 lookup join.
fn at(plan: &mut Plan, id: u64) -> &mut PlanOperator {
    plan.operators.iter_mut().find(|op| op.id == OperatorId(id)).expect("an operator of the valid plan")
}

fn edge(plan: &mut Plan, from: u64, to: u64) -> &mut PlanEdge {
    let is_it = |edge: &&mut PlanEdge| (edge.from, edge.to) == (OperatorId(from), OperatorId(to));
    plan.edges.iter_mut().find(is_it).expect("an edge of the valid plan")
}

/// `kind!(plan, id, Calc)` gives access to the settings of the operator with this id and kind.
macro_rules! kind {
    ($plan:expr, $id:expr, $kind:ident) => {
        match &mut at($plan, $id).kind {
            OperatorKind::$kind(options) => options,
            other => panic!("operator {} is a {}", $id, other.name()),
        }
    };
}

fn refused(rules: &[(&str, Change)]) {
    valid::plan().validate().expect("the plan before the change is valid");
    for (words, change) in rules {
        let mut plan = valid::plan();
        change(&mut plan);
        match plan.validate() {
            Ok(()) => panic!("accepted, and should say: {words}"),
            Err(error) => assert!(error.0.contains(words), "expected: {words}\nfound: {error}"),
        }
    }
}

fn number(value: i64) -> Expr {
    Expr::literal(expr::LiteralValue::Int(value), DataType::Int64)
}

#[test]
fn inconsistent_graphs_are_refused() {
    refused(&[
        ("max parallelism 0", |plan| plan.max_parallelism = 0),
        ("max parallelism 40000", |plan| plan.max_parallelism = 40_000),
        ("is used twice", |plan| at(plan, 2).id = OperatorId(1)),
        ("parallelism 0 is not in 1..=128", |plan| at(plan, 1).parallelism = 0),
        ("parallelism 129 is not in 1..=128", |plan| at(plan, 1).parallelism = 129),
        ("an edge names operator", |plan| edge(plan, 1, 2).from = OperatorId(99)),
        ("not in topological order", |plan| plan.operators.swap(0, 1)),
        ("leads to input 1 of an operator with 1 inputs", |plan| edge(plan, 2, 3).input = 1),
        ("but goes from 1 to 2 subtasks", |plan| at(plan, 2).parallelism = 2),
        ("the hash exchange has no columns", |plan| edge(plan, 3, 7).exchange = ExchangeStrategy::Hash(vec![])),
        ("hash exchange uses column 9, but there are 6", |plan| {
            edge(plan, 3, 7).exchange = ExchangeStrategy::Hash(vec![9])
        }),
        ("is a changelog without", |plan| edge(plan, 1, 2).changelog = true),
        ("append-only, but its upstream operator emits updates", |plan| edge(plan, 7, 10).changelog = false),
        ("has no output Late", |plan| edge(plan, 1, 2).output = EdgeOutput::Late),
        ("has no output Errors", |plan| edge(plan, 7, 10).output = EdgeOutput::Errors),
        ("a sink has no output", |plan| edge(plan, 11, 12).from = OperatorId(10)),
        ("nothing feeds input 0", |plan| plan.edges.retain(|edge| edge.to != OperatorId(3))),
        ("nothing reads the operator's output", |plan| plan.edges.retain(|edge| edge.from != OperatorId(11))),
        ("the edges of input 0 differ", |plan| {
            let other = PlanEdge { to: OperatorId(9), ..edge(plan, 2, 3).clone() };
            plan.edges.push(other);
        }),
    ]);
}

#[test]
fn changelogs_reach_only_operators_that_accept_them() {
    refused(&[
        ("takes a changelog, but its input is append-only", |plan| kind!(plan, 9, Sink).changelog = true),
        ("does not take a changelog, but its input is a changelog", |plan| kind!(plan, 10, Sink).changelog = false),
        ("takes a changelog, but its input is append-only", |plan| kind!(plan, 7, GroupAggregate).retracting = true),
        ("key: column 20 does not exist", |plan| kind!(plan, 9, Sink).keys = vec![20]),
        ("its columns are", |plan| at(plan, 2).schema.fields[1].ty = DataType::Int32),
    ]);
}

#[test]
fn keyed_operators_get_the_rows_of_a_key_in_one_subtask() {
    refused(&[
        ("is not exchanged by its keys [0]", |plan| {
            at(plan, 7).parallelism = 2;
            edge(plan, 3, 7).exchange = ExchangeStrategy::Rebalance;
        }),
        ("has no keys and 2 subtasks", |plan| {
            at(plan, 7).parallelism = 2;
            kind!(plan, 7, GroupAggregate).keys.clear();
        }),
    ]);
}

#[test]
fn sources_and_calcs_with_wrong_expressions_are_refused() {
    refused(&[
        ("metadata columns do not come after", |plan| {
            kind!(plan, 1, Source).metadata = vec![(0, "file.path".into())];
        }),
        ("not a timestamp", |plan| {
            kind!(plan, 1, Source).watermark.as_mut().expect("it has one").expr = number(1);
        }),
        ("not BOOLEAN", |plan| kind!(plan, 2, Calc).filter = Some(number(1))),
        ("column", |plan| kind!(plan, 2, Calc).project[1] = Expr::column(9, DataType::Float64)),
        ("the expression nests", |plan| {
            let mut deep = number(1);
            for _ in 0..=expr::DEPTH_MAX {
                deep = Expr::binary(expr::BinaryOp::Add, deep, number(1), DataType::Int64);
            }
            kind!(plan, 2, Calc).project[1] = deep;
        }),
    ]);
}

#[test]
fn invalid_windows_are_refused() {
    refused(&[
        ("TUMBLE: the size of 0 ms", |plan| {
            kind!(plan, 4, WindowAssign).window = WindowKind::Tumble { size_ms: 0, offset_ms: 0 }
        }),
        ("HOP: the size of 10 ms is not a positive multiple of the step of 3 ms", |plan| {
            kind!(plan, 4, WindowAssign).window = WindowKind::Hop { size_ms: 10, slide_ms: 3, offset_ms: 0 };
        }),
        ("CUMULATE: the size of 10 ms is not a positive multiple of the step of 4 ms", |plan| {
            kind!(plan, 4, WindowAssign).window = WindowKind::Cumulate { max_ms: 10, step_ms: 4, offset_ms: 0 };
        }),
        ("SESSION: the size of -1 ms", |plan| {
            kind!(plan, 3, WindowAggregate).window = WindowKind::Session { gap_ms: -1 }
        }),
        ("can only be assigned by a window aggregate", |plan| {
            kind!(plan, 4, WindowAssign).window = WindowKind::Session { gap_ms: 10 };
        }),
        ("window start: column 0 is STRING", |plan| {
            kind!(plan, 3, WindowAggregate).window = WindowKind::Attached { start: 0, end: 2 };
        }),
        ("the time column 0 is STRING", |plan| kind!(plan, 4, WindowAssign).time = TimeDomain::Event { column: 0 }),
        ("differ in time zone", |plan| kind!(plan, 3, WindowAggregate).ltz = true),
        ("the time column is not TIMESTAMP_LTZ", |plan| {
            kind!(plan, 3, WindowAggregate).zone = Some("Europe/Oslo".into())
        }),
        ("time zone 'Mars' is not known", |plan| kind!(plan, 5, WindowJoin).zone = Some("Mars".into())),
        ("cannot have an output for late rows", |plan| kind!(plan, 3, WindowAggregate).phase = AggregationPhase::Local),
        ("has no local phase", |plan| {
            let window = kind!(plan, 3, WindowAggregate);
            (window.phase, window.window) = (AggregationPhase::Local, WindowKind::Session { gap_ms: 10 });
        }),
        ("not the local phase's", |plan| {
            let window = kind!(plan, 3, WindowAggregate);
            (window.phase, window.late_output) = (AggregationPhase::Global, false);
            plan.edges.retain(|edge| edge.output != EdgeOutput::Late);
            plan.operators.retain(|op| op.id != OperatorId(8));
        }),
    ]);
}

#[test]
fn aggregates_of_wrong_types_are_refused() {
    refused(&[
        ("Avg has no argument column", |plan| kind!(plan, 3, WindowAggregate).aggregates[1].arg = None),
        ("COUNT(*) with an argument type", |plan| {
            kind!(plan, 3, WindowAggregate).aggregates[0].arg_ty = DataType::Int64;
        }),
        ("column 0 is STRING, not DOUBLE", |plan| kind!(plan, 3, WindowAggregate).aggregates[1].arg = Some(0)),
        ("FILTER column 0 is STRING", |plan| kind!(plan, 3, WindowAggregate).aggregates[1].filter = Some(0)),
        ("does not return STRING", |plan| kind!(plan, 3, WindowAggregate).aggregates[1].ty = DataType::String),
        ("key: column 9 does not exist", |plan| kind!(plan, 7, GroupAggregate).keys = vec![9]),
    ]);
}

#[test]
fn joins_lookups_and_models_that_do_not_fit_are_refused() {
    refused(&[
        ("left window start: column 0", |plan| kind!(plan, 5, WindowJoin).left_window = (0, 1)),
        ("a join key is BIGINT on the left and STRING on the right", |plan| {
            kind!(plan, 5, WindowJoin).keys = vec![(1, 0)];
        }),
        ("a lookup cannot be a Semi join", |plan| kind!(plan, 11, LookupJoin).kind = JoinKind::Semi),
        ("the lookup join has no key", |plan| kind!(plan, 11, LookupJoin).keys.clear()),
        ("key `id` twice", |plan| kind!(plan, 11, LookupJoin).keys[1].field.name = "id".into()),
        ("key `id` is STRING, but column 1 is BIGINT", |plan| {
            kind!(plan, 11, LookupJoin).keys[0].value = LookupKeyValue::Column(1);
        }),
        ("which never matches a row", |plan| {
            kind!(plan, 11, LookupJoin).keys[1].value = LookupKeyValue::Constant(expr::LiteralValue::Null);
        }),
        ("0 columns for the 1 inputs of the model", |plan| kind!(plan, 6, Predict).args.clear()),
        ("but column 0 is STRING", |plan| kind!(plan, 6, Predict).args = vec![0]),
        ("more distinct outputs than the model has", |plan| {
            kind!(plan, 6, Predict).model.bindings = vec!["a".into(), "b".into()];
        }),
    ]);
}
