//! Renders plans as an indented tree from the sinks down to the sources, like Flink's EXPLAIN, or as a dot graph. The
//! output is stable, so that golden tests can compare it.
//!
//! An operator that feeds several others is printed once, with a number, and referred to by that number afterwards.

use super::generated_names::reword_generated_names;
use super::*;
use crate::compact::CompactSort;
use std::fmt::Write;

/// Renders the plan as a tree: one operator per line, with its inputs and their exchanges below it.
pub fn text(plan: &Plan) -> String {
    let mut out = format!("Job {}, max parallelism {}\n", plan.name, plan.max_parallelism);
    for (key, value) in &plan.config {
        let _ = writeln!(out, "  SET '{key}' = '{value}'");
    }

    let mut shared = BTreeMap::new();
    for op in &plan.operators {
        if plan.outputs_of(op.id).count() > 1 {
            shared.insert(op.id, (shared.len() + 1, false));
        }
    }

    if plan.operators.is_empty() {
        out.push_str("\nOther places run all operators of the job.\n");
    }

    let mut tree = Tree { plan, shared, out };
    for sink in plan.operators.iter().filter(|op| matches!(op.kind, OperatorKind::Sink(_))) {
        tree.out.push('\n');
        tree.operator(sink, None, "", "");
    }
    tree.out
}

/// A printer that renders a plan as an indented tree for EXPLAIN.
struct Tree<'a> {
    plan: &'a Plan,
    /// The operators that have several consumers, each with its reference number in the output and whether it has been printed.
    shared: BTreeMap<OperatorId, (usize, bool)>,
    out: String,
}

impl Tree<'_> {
    fn operator(&mut self, op: &PlanOperator, above: Option<&PlanEdge>, first: &str, rest: &str) {
        self.out.push_str(first);
        if let Some(edge) = above {
            let _ = write!(self.out, "[{}] ", edge_text(self.plan, edge));
        }

        let number = self.shared.get_mut(&op.id).map(|(number, printed)| (*number, std::mem::replace(printed, true)));
        match number {
            Some((number, true)) => {
                let _ = writeln!(self.out, "{} → see #{number}", op.kind.name());
                return;
            }
            Some((number, false)) => {
                let _ = write!(self.out, "#{number} ");
            }
            None => {}
        }

        let _ = writeln!(self.out, "{} p={}{}", describe(self.plan, op), op.parallelism, place(op, " on "));
        let mut inputs: Vec<&PlanEdge> = self.plan.inputs_of(op.id).collect();
        inputs.compact_sort_by_key(|edge| edge.input);
        for (i, edge) in inputs.iter().enumerate() {
            let last = i + 1 == inputs.len();
            let Some(from) = self.plan.operator(edge.from) else { continue };
            let below = format!("{rest}{}", if last { "   " } else { "│  " });
            self.operator(from, Some(edge), &format!("{rest}{}", if last { "└─ " } else { "├─ " }), &below);
        }
    }
}

/// The plan in Graphviz's language.
pub fn dot(plan: &Plan) -> String {
    let mut out = format!("digraph {} {{\n  rankdir=LR;\n  node [shape=box];\n", quoted(&plan.name));
    for op in &plan.operators {
        let label = format!("{}\np={}{}", describe(plan, op), op.parallelism, place(op, "\n"));
        let _ = writeln!(out, "  \"{}\" [label={}];", op.id, quoted(&label));
    }
    for edge in &plan.edges {
        let style = if edge.changelog { ", style=bold" } else { "" };
        let label = quoted(&edge_text(plan, edge));
        let _ = writeln!(out, "  \"{}\" -> \"{}\" [label={label}{style}];", edge.from, edge.to);
    }
    out.push_str("}\n");
    out
}

/// Formats the tier and sites that the operator is restricted to, prefixed with `before`. Empty if it may run anywhere.
fn place(op: &PlanOperator, before: &str) -> String {
    if op.constraint.is_any() { String::new() } else { format!("{before}{}", op.constraint) }
}

fn quoted(text: &str) -> String {
    format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n"))
}

/// Describes a plan edge's partitioning and side output for EXPLAIN, as in `hash(device), late rows`.
pub fn edge_text(plan: &Plan, edge: &PlanEdge) -> String {
    let schema =
        plan.operator(edge.from).and_then(|from| plan.output_schema(from, edge.output).ok()).unwrap_or_default();
    let mut text = match &edge.exchange {
        ExchangeStrategy::Forward => "forward".to_string(),
        ExchangeStrategy::Hash(columns) => format!("hash({})", reword_generated_names(&column_names(&schema, columns))),
        ExchangeStrategy::Rebalance => "rebalance".to_string(),
        ExchangeStrategy::Gather => "gather".to_string(),
        ExchangeStrategy::Broadcast => "broadcast".to_string(),
    };

    match edge.output {
        EdgeOutput::Main => {}
        EdgeOutput::Late => text.push_str(", late rows"),
        EdgeOutput::Errors
            if plan.operator(edge.from).is_some_and(|op| !matches!(op.kind, OperatorKind::Source(_))) =>
        {
            text.push_str(", rejected rows");
        }
        EdgeOutput::Errors => text.push_str(", undecodable rows"),
    }

    if edge.changelog {
        text.push_str(", changelog +I -U +U -D");
    }
    text
}

/// Describes an operator: its kind, and what it does in terms of its inputs' column names.
pub fn describe(plan: &Plan, op: &PlanOperator) -> String {
    let input = |index: usize| {
        let edge = plan.inputs_of(op.id).find(|edge| edge.input == index);
        let from = edge.and_then(|edge| Some((plan.operator(edge.from)?, edge.output)));
        from.and_then(|(from, output)| plan.output_schema(from, output).ok()).unwrap_or_default()
    };
    let about = op.kind.about();
    let inputs: Vec<Schema> = (0..about.facts().inputs.len()).map(input).collect();
    let given = plan.given.iter().find(|given| given.operator == op.id).map(DeferredOptions::describe);
    reword_generated_names(&about.text(&inputs, &op.schema, given))
}

/// Formats aggregate calls. Their result columns start at index `first` of `output`.
pub(super) fn calls(calls: &[AggregateCall], input: &Schema, output: &Schema, first: usize) -> String {
    let one = |(i, call): (usize, &AggregateCall)| {
        let arg = call.arg.map_or("*".to_string(), |arg| name(input, arg));
        let distinct = if call.distinct { "DISTINCT " } else { "" };
        let filter = call.filter.map(|filter| format!(" FILTER {}", name(input, filter))).unwrap_or_default();
        renamed(format!("{}({distinct}{arg}){filter}", call.sql()), output.fields.get(first + i))
    };
    calls.iter().enumerate().map(one).collect::<Vec<_>>().join(", ")
}

/// Appends `AS name` if the column's name differs from `text`.
fn renamed(text: String, column: Option<&Field>) -> String {
    match column {
        Some(field) if field.name != text => format!("{text} AS {}", field.name),
        _ => text,
    }
}

/// Formats the state TTL, if there is one.
pub(super) fn lasting(ttl_ms: Option<u64>) -> String {
    ttl_ms.map(|ttl| format!(", state ttl {}", duration(ttl as i64))).unwrap_or_default()
}

/// Formats a join's additional filter, if there is one.
pub(super) fn filtered(filter: &Option<Expr>, both: &Schema) -> String {
    filter.as_ref().map(|filter| format!(", where=[{}]", in_names(filter, both))).unwrap_or_default()
}

/// Formats the equality conditions between two inputs.
pub(super) fn pairs(keys: &[(usize, usize)], inputs: &[Schema]) -> String {
    let pair = |(l, r): &(usize, usize)| format!("{} = {}", name(&inputs[0], *l), name(&inputs[1], *r));
    keys.iter().map(pair).collect::<Vec<_>>().join(", ")
}

/// Formats a duration in the largest unit that divides it.
pub(super) fn duration(ms: i64) -> String {
    let units = [(86_400_000, "d"), (3_600_000, "h"), (60_000, "min"), (1_000, "s")];
    match units.iter().find(|(size, _)| ms != 0 && ms % size == 0) {
        Some((size, unit)) => format!("{} {unit}", ms / size),
        None => format!("{ms} ms"),
    }
}

pub(super) fn name(schema: &Schema, index: usize) -> String {
    schema.fields.get(index).map_or_else(|| format!("${index}"), |field| field.name.clone())
}

pub(super) fn column_names(schema: &Schema, columns: &[usize]) -> String {
    columns.iter().map(|column| name(schema, *column)).collect::<Vec<_>>().join(", ")
}

pub(super) fn field_names(schema: &Schema) -> String {
    schema.fields.iter().map(|field| field.name.as_str()).collect::<Vec<_>>().join(", ")
}

/// Formats each expression, with its output name if that differs.
pub(super) fn projection(exprs: &[Expr], input: &Schema, output: &Schema) -> String {
    let one = |(i, expr): (usize, &Expr)| renamed(in_names(expr, input), output.fields.get(i));
    exprs.iter().enumerate().map(one).collect::<Vec<_>>().join(", ")
}

pub(super) fn in_names(expr: &Expr, input: &Schema) -> String {
    with_column_names(&expr.to_string(), input)
}

/// An expression's text with column names for `$i`. String literals are left alone.
pub fn with_column_names(text: &str, input: &Schema) -> String {
    let mut out = String::with_capacity(text.len());
    let mut in_string = false;
    let mut chars = text.chars().peekable();
    while let Some(c) = chars.next() {
        in_string ^= c == '\'';
        let mut digits = String::new();
        while c == '$' && !in_string && chars.peek().is_some_and(char::is_ascii_digit) {
            digits.extend(chars.next());
        }
        match digits.parse() {
            Ok(index) => out.push_str(&name(input, index)),
            Err(_) => out.push(c),
        }
    }
    out
}
