//! Builds canonical descriptions of tables, expressions and operators. When a job's SQL is edited, old state is matched
//! with the new operators by these strings (see [`super::meaning`]). So they leave out whatever may change without
//! invalidating state, such as column positions and TTLs.
//!
//! Expressions are formatted with `$0`, `$1`, … for their operands, which are then replaced by names. [`Figures`] is
//! the operator that prepares time-series aggregates, such as a time-weighted average.
//!
//! Checkpoints store the strings, so a different string for the same SQL needs a new
//! [`ef_proto::state_transfer::MEANING_VERSION`].

use super::columns::as_column_index;
use super::{LEFT_INPUT, OperatorGraph, RIGHT_INPUT, id};
use crate::text::name::strip_options_hint;
use ef_proto::connector::{KafkaTopics, SourceConnector};
use ef_proto::expr::{BinaryOp, Expr, ExprKind, LiteralValue};
use ef_proto::function::module;
use ef_proto::ids::OperatorId;
use ef_proto::keys::hash_bytes;
use ef_proto::plan::{
    Figures, Join, JoinKind, Learn, OperatorKind, Process, Source, TimeSeriesCall, TopN, zone_identity,
};
use ef_proto::schema::{DataType, Field, Schema};
use ef_proto::state_transfer::StateMeaning;
use std::collections::BTreeSet;

/// Maximum length of the name that describes a column's or row's lineage. Longer names are hashed.
const NAME_BYTES_MAX: usize = 80;

/// Names the column that distinguishes input rows from the partial results of time-series aggregates.
pub const IS_INPUT_ROW: &str = "is input row";

pub fn hash_if_too_long(description: String) -> String {
    if description.len() <= NAME_BYTES_MAX {
        description
    } else {
        format!("{:016x}", hash_bytes(description.as_bytes()))
    }
}

/// Whether a description changes when a user-defined function gets a new version of its WebAssembly module.
#[derive(Clone, Copy)]
pub enum UdfVersions {
    Distinguished,
    Ignored,
}

impl UdfVersions {
    /// Over insert-only rows, a new version simply applies to later rows. Over a changelog, its retractions would not
    /// match the old version's rows.
    pub fn for_stream(is_changelog: bool) -> UdfVersions {
        if is_changelog { UdfVersions::Distinguished } else { UdfVersions::Ignored }
    }
}

/// Describes an expression over named columns.
pub fn describe_expr(expr: &Expr, columns: &[String], udf_versions: UdfVersions) -> String {
    // A wider integer has the same value. The planner adds such casts, as for AVG, only while a column is narrow.
    if let ExprKind::Cast { input, .. } = &expr.kind
        && matches!((&input.ty, &expr.ty), (DataType::Int8 | DataType::Int16 | DataType::Int32, DataType::Int64))
    {
        return describe_expr(input, columns, udf_versions);
    }
    // Beside a time-series aggregate, the planner adds `is input row AND …` to each FILTER. Describe only the user's
    // part.
    if let ExprKind::Binary { op: BinaryOp::And, left, right } = &expr.kind
        && as_column_index(left).and_then(|column| columns.get(column)).is_some_and(|name| name == IS_INPUT_ROW)
    {
        return describe_expr(right, columns, udf_versions);
    }
    if let Some(column) = as_column_index(expr) {
        return columns.get(column).cloned().unwrap_or_default();
    }

    describe_operation(expr, columns, udf_versions)
}

/// Describes an expression that is not a plain column.
fn describe_operation(expr: &Expr, columns: &[String], udf_versions: UdfVersions) -> String {
    // Each operand is described like a column, because the optimizer may or may not compute it in an earlier step.
    let mut expr = expr.clone();
    let mut operands = Vec::new();
    let is_call = matches!(expr.kind, ExprKind::Call { .. });
    let is_cast = matches!(expr.kind, ExprKind::Cast { .. });
    for child in expr.children_mut().into_iter().filter(|child| !matches!(child.kind, ExprKind::Literal(_))) {
        // A function's result may depend on the width of an integer, as with HEX. That of a cast depends on any other
        // change of type: 1 becomes '1' as an INT, and '1.0' as a DOUBLE.
        let is_integer = matches!(child.ty, DataType::Int8 | DataType::Int16 | DataType::Int32 | DataType::Int64);
        let ty = if is_call || is_cast && !is_integer { format!(" as {}", child.ty) } else { String::new() };
        operands.push(describe_expr(child, columns, udf_versions) + &ty);
        *child = Expr::column(operands.len() - 1, child.ty.clone());
    }

    // The integer width of arithmetic and CASE follows from their operands. Always describe it as BIGINT, so that
    // widening a column does not change the description.
    if matches!(expr.kind, ExprKind::Binary { .. } | ExprKind::Unary { .. } | ExprKind::Case { .. })
        && matches!(expr.ty, DataType::Int8 | DataType::Int16 | DataType::Int32)
    {
        expr.ty = DataType::Int64;
    }

    escape_literals_and_name_modules(&mut expr, udf_versions);
    let text = escape_field_names(&id::format_expr_with_type(&expr));
    hash_if_too_long(id::replace_positions_with_names(&text, |operand| {
        operands.get(operand).map(|name| format!("`{name}`"))
    }))
}

/// Keeps the end of a field's name, as in `ROW<EXPR$1 INT>`, from being read as a column.
fn escape_field_names(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for part in text.split_inclusive('$') {
        escaped.push_str(part);
        if part.strip_suffix('$').is_some_and(|name| name.ends_with(char::is_alphanumeric)) {
            escaped.push(' ');
        }
    }
    escaped
}

/// Keeps `$1` in a string from being read as a column, and makes the digests of modules visible.
fn escape_literals_and_name_modules(expr: &mut Expr, udf_versions: UdfVersions) {
    match &mut expr.kind {
        ExprKind::Literal(LiteralValue::String(text)) => *text = text.replace('$', "$ "),
        ExprKind::Call { function, .. } if matches!(udf_versions, UdfVersions::Distinguished) => {
            if let Some((name, digest)) = module::of_reference(function) {
                *function = format!("{name} in {digest}");
            }
        }
        _ => {}
    }
    expr.children_mut().into_iter().for_each(|child| escape_literals_and_name_modules(child, udf_versions));
}

pub fn split_conjunction(condition: &Expr) -> Vec<&Expr> {
    match &condition.kind {
        ExprKind::Binary { op: BinaryOp::And, left, right } => {
            [split_conjunction(left), split_conjunction(right)].concat()
        }
        _ => vec![condition],
    }
}

/// Names a source's table. The planner numbers the uses of a table with an OPTIONS hint, and that number changes when
/// queries are reordered. So they are named by their path or topics instead, and a VALUES list by its row count.
pub fn name_table(source: &Source) -> String {
    let table = &source.table;
    let unnumbered =
        strip_options_hint(table).map(|_| table.trim_end_matches(|c: char| c.is_ascii_digit() || c == ' '));

    match (&source.connector, unnumbered) {
        (SourceConnector::Datagen(rows), None) if table == super::VALUES_TABLE => {
            format!("{table} {}", rows.number_of_rows.unwrap_or(0))
        }
        (SourceConnector::Filesystem(files), Some(name)) if name.contains("'path'") => format!("{name} {}", files.path),
        (SourceConnector::Kafka(kafka), Some(name)) if name.contains("'topic") => match &kafka.topics {
            KafkaTopics::Names(topics) => format!("{name} {}", topics.join(";")),
            KafkaTopics::Pattern(pattern) => format!("{name} {pattern}"),
        },
        (SourceConnector::Mqtt(mqtt), Some(name)) if name.contains("'topic'") => {
            format!("{name} {}", mqtt.filters.join(";"))
        }
        (_, name) => name.unwrap_or(table).to_owned(),
    }
}

pub fn describe_source(source: &Source, id: OperatorId) -> StateMeaning {
    let description = match &source.connector {
        // These keep a log on the worker's disk under the operator's id, so their position fits no other id.
        SourceConnector::Mqtt(_) | SourceConnector::Described(_) | SourceConnector::Bridge(_) => {
            format!("source {} {id}", name_table(source))
        }
        _ => format!("source {}", name_table(source)),
    };

    // What the source's read position refers to. Empty if that is unknown.
    let location = match &source.connector {
        SourceConnector::Filesystem(files) if files.monitor_interval_ms.is_none() => {
            format!("the files of `{}`", files.path.trim_start_matches("./").trim_end_matches('/'))
        }
        SourceConnector::Described(table) if table.bounded => {
            format!("the data {:016x}", hash_bytes(table.connector.identity.as_bytes()))
        }
        _ => String::new(),
    };
    StateMeaning { what: description, location, ..StateMeaning::default() }
}

/// Names a source's columns, the computed ones by their expressions.
pub fn name_source_columns(source: &Source, output: &Schema) -> Vec<String> {
    let physical: Vec<String> = source.physical.fields.iter().map(|field| field.name.clone()).collect();

    source
        .project
        .iter()
        .zip(&output.fields)
        .map(|(expr, field)| match expr.kind {
            // A constant string may be the local site's name, which differs between sites. Use the column's name
            // instead.
            ExprKind::Literal(LiteralValue::String(_)) => field.name.clone(),
            _ => describe_expr(expr, &physical, UdfVersions::for_stream(source.is_changelog())),
        })
        .collect()
}

/// The element that a column takes from a model's output, such as `[1]`. The output's name may change with the model's
/// file.
pub fn model_output_subscript<'a>(kind: &'a OperatorKind, column: &Field) -> &'a str {
    let model = match kind {
        OperatorKind::Predict(predict) => &predict.model,
        OperatorKind::Score(score) => &score.model,
        _ => return "",
    };
    let binding = model.outputs.index_of(&column.name).and_then(|output| model.bindings.get(output));
    binding.and_then(|binding| Some(&binding[binding.rfind('[')?..])).unwrap_or_default()
}

/// Describes an operator whose stored rows can be migrated, by the `names` of its inputs' columns instead of their
/// positions. The patterns list all fields, so that a new one needs a decision.
pub fn describe_row_storing_operator(kind: &OperatorKind, names: &[Vec<String>]) -> Option<String> {
    match kind {
        OperatorKind::Join(
            join @ Join {
                kind,
                keys,
                matches_nulls,
                filter: _,
                left_retracting: _,
                right_retracting: _,
                ttl_ms: _,
                right_ttl_ms: _,
                interval: None,
            },
        ) => {
            let keys: Vec<_> =
                keys.iter().map(|(left, right)| (&names[LEFT_INPUT][*left], &names[RIGHT_INPUT][*right])).collect();
            let terms =
                if is_state_independent_of_condition(join) { BTreeSet::new() } else { describe_condition(join, names) };
            Some(format!("join {kind:?} on {keys:?} nulls {matches_nulls} where {terms:?}"))
        }
        OperatorKind::TopN(TopN {
            keys,
            order,
            limit,
            replaces,
            normalizes,
            calls,
            window_end: None,
            inserts: false,
            numbered: _,
            retracting: _,
            ttl_ms: _,
            zone: _,
            time: _,
            strict: _,
            materializes: _,
            volatile: _,
        }) if calls.is_empty() => {
            let keys: Vec<_> = keys.iter().map(|key| &names[0][*key]).collect();
            let order: Vec<_> =
                order.iter().map(|sort| (&names[0][sort.column], sort.descending, sort.nulls_first)).collect();
            Some(if *normalizes {
                format!("table rows by {keys:?}")
            } else {
                format!("top {limit} replaces {replaces} by {keys:?} order {order:?}")
            })
        }
        _ => None,
    }
}

/// Whether the join stores the same state whatever its non-equi condition is. That condition, which includes any WHERE
/// that the optimizer has moved into the join, may then be edited.
pub fn is_state_independent_of_condition(join: &Join) -> bool {
    join.kind == JoinKind::Inner && join.interval.is_none() && !join.updates()
}

/// Describes the terms of a join's condition, apart from the keys, by the `names` of its inputs' columns.
pub fn describe_condition(join: &Join, names: &[Vec<String>]) -> BTreeSet<String> {
    // The condition reads the left columns without the row kind, then the right columns.
    let mut joined_names = names[LEFT_INPUT].clone();
    if join.left_retracting {
        joined_names.pop();
    }
    joined_names.extend(names[RIGHT_INPUT].iter().map(|name| format!("right {name}")));

    join.filter
        .iter()
        .flat_map(split_conjunction)
        .map(|term| describe_expr(term, &joined_names, UdfVersions::Distinguished))
        .collect()
}

/// Whether the operator stores no rows, but passes each on at once with further columns: the results of a model that it
/// learns, the partial results of time-series aggregates, or the tracks of its objects.
pub fn appends_columns(kind: &OperatorKind) -> bool {
    matches!(
        kind,
        OperatorKind::Change(_)
            | OperatorKind::Figures(_)
            | OperatorKind::Track(_)
            | OperatorKind::Learn(Learn { federation: None, .. })
    )
}

/// Describes an operator that [`appends_columns`] by the `names` and types of the columns that it reads.
pub fn describe_column_appender(kind: &OperatorKind, names: &[String], input: &Schema) -> String {
    let mut kind = kind.clone();
    let columns: Vec<&mut usize> = match &mut kind {
        OperatorKind::Figures(series) => return describe_time_series(series, names, input),
        OperatorKind::Learn(learn) => learn.args.iter_mut().chain(&mut learn.label).chain(&mut learn.keys).collect(),
        OperatorKind::Track(track) => track.keys.iter_mut().chain([&mut track.time, &mut track.objects]).collect(),
        OperatorKind::Change(change) => change.keys.iter_mut().chain([&mut change.value]).collect(),
        _ => Vec::new(),
    };

    let mut typed_names = Vec::new();
    for position in columns {
        typed_names.push(format_typed_column(*position, names, input));
        // Erase the position in the cloned operator, so that it does not affect the `identity` string.
        *position = 0;
    }
    format!("{} of {typed_names:?}", kind.about().identity())
}

/// Describes what a process table function stores. Its module, arguments and results may change.
pub fn describe_process(process: &Process, input: &Schema) -> String {
    let type_of = |column: &usize| input.fields[*column].ty.to_string();
    let keys: Vec<String> = process.keys.iter().map(type_of).collect();
    let ties: Vec<_> = process.ties.iter().map(|tie| (type_of(&tie.column), tie.descending, tie.nulls_first)).collect();
    let inputs: Vec<_> = process.input_names.iter().zip(process.inputs.iter().map(type_of)).collect();

    format!("process {:?} by {keys:?} {} ties {ties:?} of {inputs:?}", process.uid, process.describe_time())
}

fn describe_time_series(series: &Figures, names: &[String], input: &Schema) -> String {
    let Figures { keys, time, window, zone, figures: calls, passes: _, ttl_ms: _, late_output: _ } = series;

    let mut described_calls = Vec::with_capacity(calls.len());
    for TimeSeriesCall { measure, value, rollover, max_step, max_age_ms } in calls {
        // The other arguments may change, unless only they distinguish two calls.
        let is_ambiguous = calls.iter().filter(|other| other.measure == *measure && other.value == *value).count() > 1;
        let arguments = if is_ambiguous { format!(" {rollover:?} {max_step:?} {max_age_ms:?}") } else { String::new() };
        described_calls.push(format!("{}({}){arguments}", measure.sql(), format_typed_column(*value, names, input)));
    }

    let keys: Vec<String> = keys.iter().map(|key| format_typed_column(*key, names, input)).collect();
    let time = format_typed_column(*time, names, input);
    let window = window.as_ref().map(ToString::to_string).unwrap_or_default();
    format!("time series {described_calls:?} by {keys:?} at {time} {window}{}", zone_identity(zone.as_deref()))
}

fn format_typed_column(column: usize, names: &[String], input: &Schema) -> String {
    format!("{}: {}", names[column], input.fields[column].ty)
}

/// For each node, a hash of the settings that its description leaves out, such as TTLs, and of those upstream. It helps
/// to choose among operators with similar descriptions.
pub fn hash_settings(graph: &OperatorGraph) -> Vec<u64> {
    let mut hashes: Vec<u64> = Vec::with_capacity(graph.nodes.len());
    for node in &graph.nodes {
        let settings = match &node.kind {
            OperatorKind::Figures(series) => format!("{:?}", series.figures),
            OperatorKind::Resample(resample) => format!("{resample:?}"),
            OperatorKind::Learn(learn) => format!("{:?}", learn.learner),
            OperatorKind::Change(change) => format!("{change:?}"),
            OperatorKind::TopN(top) => format!("{} {:?}", top.numbered, top.ttl_ms),
            kind if kind.has_state() => format!("{:?}", [LEFT_INPUT, RIGHT_INPUT].map(|input| kind.ttl_ms(input))),
            _ => String::new(),
        };

        // Stateless operators come and go with other queries, so they leave the hash as it is.
        let upstream = node.inputs.iter().flatten().fold(0, |sum: u64, port| sum.wrapping_add(hashes[port.node.0]));
        hashes.push(if settings.is_empty() {
            upstream
        } else {
            hash_bytes(format!("{settings} {upstream}").as_bytes())
        });
    }
    hashes
}
