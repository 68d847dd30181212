//! Decides which inputs of an upsert sink need a *materializer*, like Flink's SinkUpsertMaterializer: an operator that
//! turns changes which may arrive out of order into correct upserts.
//!
//! An *upsert key* of a stream is a set of columns that identify one row at any time, and whose changes stay in order.
//! If the sink's PRIMARY KEY contains one, the sink can apply changes as they arrive. Otherwise the retraction of an
//! old row may follow the new row of the same key, and would delete it.
//!
//! A *volatile* column, such as CURRENT_TIMESTAMP, is computed again for a retraction, and may then have another value.

use super::columns::as_column_index;
use super::{GraphNode, LEFT_INPUT, OperatorGraph, OutputPort, RIGHT_INPUT, upsert};
use ef_proto::expr::{Expr, ExprKind};
use ef_proto::function::Builtin;
use ef_proto::function::marks::VOLATILE;
use ef_proto::plan::{Calc, ColumnOrigin, EdgeOutput, JoinKind, OperatorKind, OutputChangelogMode};
use ef_proto::schema::DataType;
use std::collections::BTreeSet;

/// The lifetime of rows whose state never expires.
pub const FOREVER_MS: u64 = u64::MAX;

/// The values of `table.exec.sink.upsert-materialize`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UpsertMaterialize {
    None,
    Auto,
    Force,
}

impl UpsertMaterialize {
    pub fn parse(text: &str) -> Option<UpsertMaterialize> {
        match text.to_ascii_uppercase().as_str() {
            "NONE" => Some(UpsertMaterialize::None),
            "AUTO" => Some(UpsertMaterialize::Auto),
            "FORCE" => Some(UpsertMaterialize::Force),
            _ => None,
        }
    }
}

/// How the rows of one stream change.
#[derive(Clone, Default)]
struct StreamChanges {
    /// Whether an operator with state retracts rows. A table's own retractions may lack columns, so they do not count.
    has_operator_retractions: bool,
    /// Whether there are any retractions, including a table's own.
    has_any_retractions: bool,
    upsert_key: Option<BTreeSet<usize>>,
    /// The columns in which a retraction may differ from the row that it retracts.
    volatile: BTreeSet<usize>,
    /// For how long a row may still be retracted. 0 unless `has_operator_retractions`.
    lifetime_ms: u64,
}

/// How the main output of each node changes.
pub struct ChangeAnalysis {
    by_node: Vec<StreamChanges>,
}

impl ChangeAnalysis {
    pub fn new(graph: &OperatorGraph) -> ChangeAnalysis {
        let mut analysis = ChangeAnalysis { by_node: Vec::new() };
        for node in &graph.nodes {
            let changes = if node.changelog { analysis.derive_changes(graph, node) } else { StreamChanges::default() };
            analysis.by_node.push(changes);
        }
        analysis
    }

    /// The inputs of a sink that must be materialized, and their volatile columns, which the materializer must ignore
    /// when it matches a retraction with its row. None if no input needs it.
    pub fn select_inputs_to_materialize(
        &self,
        graph: &OperatorGraph,
        ports: &[OutputPort],
        primary_key: &[usize],
        mode: UpsertMaterialize,
    ) -> Option<(Vec<OutputPort>, Vec<usize>)> {
        let updated_ports: Vec<OutputPort> =
            ports.iter().copied().filter(|port| self.merge_changes(&[*port]).has_operator_retractions).collect();
        let changes = self.merge_changes(&updated_ports);

        let is_needed = match mode {
            UpsertMaterialize::None => false,
            UpsertMaterialize::Auto => {
                !contains_upsert_key(primary_key, &changes)
                    && !primary_key_covers_update_keys(graph, &updated_ports, primary_key)
            }
            UpsertMaterialize::Force => true,
        };
        if !is_needed || !changes.has_operator_retractions || primary_key.is_empty() {
            return None;
        }

        Some((updated_ports, Vec::from_iter(changes.volatile)))
    }

    /// For how long a row of these outputs may still be retracted. It may be [`FOREVER_MS`].
    pub fn row_lifetime_ms(&self, ports: &[OutputPort]) -> u64 {
        self.merge_changes(ports).lifetime_ms
    }

    /// The changes of a union.
    fn merge_changes(&self, ports: &[OutputPort]) -> StreamChanges {
        let mut merged = StreamChanges::default();
        for changes in
            ports.iter().filter(|port| port.output == EdgeOutput::Main).map(|port| &self.by_node[port.node.0])
        {
            merged.has_operator_retractions |= changes.has_operator_retractions;
            merged.has_any_retractions |= changes.has_any_retractions;
            // Two branches may have rows with the same key, so a union has no upsert key.
            merged.upsert_key = if ports.len() == 1 { changes.upsert_key.clone() } else { None };
            merged.volatile.extend(&changes.volatile);
            merged.lifetime_ms = merged.lifetime_ms.max(changes.lifetime_ms);
        }
        merged
    }

    fn derive_changes(&self, graph: &OperatorGraph, node: &GraphNode) -> StreamChanges {
        let inputs: Vec<StreamChanges> = node.inputs.iter().map(|ports| self.merge_changes(ports)).collect();
        let has_any_retractions = emits_retractions(&node.kind, &inputs);
        let has_operator_retractions =
            has_any_retractions && (node.kind.has_state() || inputs.iter().any(|input| input.has_operator_retractions));

        StreamChanges {
            has_operator_retractions,
            has_any_retractions,
            upsert_key: derive_upsert_key(node, &inputs),
            volatile: derive_volatile_columns(graph, node, &inputs),
            lifetime_ms: if has_operator_retractions { derive_row_lifetime_ms(&node.kind, &inputs) } else { 0 },
        }
    }
}

/// Whether a retraction from these outputs may differ from the row that it retracts.
pub fn has_volatile_columns(graph: &OperatorGraph, ports: &[OutputPort]) -> bool {
    !ChangeAnalysis::new(graph).merge_changes(ports).volatile.is_empty()
}

/// Whether each key of the upstream GROUP BY or Top-N is used to compute a column of the PRIMARY KEY. Like the
/// validation of sinks, this trusts that such an expression distinguishes the groups.
fn primary_key_covers_update_keys(graph: &OperatorGraph, ports: &[OutputPort], primary_key: &[usize]) -> bool {
    let [port] = ports else { return false };
    let origins = upsert::find_partitioning_origins(graph, *port).unwrap_or_default();
    let [origin] = origins.as_slice() else { return false };

    origin.list_uncovered_keys(primary_key).is_empty()
}

fn emits_retractions(kind: &OperatorKind, inputs: &[StreamChanges]) -> bool {
    // A CASE in the row kind column comes from FROM_CHANGELOG, which can turn any row into a retraction.
    if let OperatorKind::Calc(calc) = kind
        && calc.project.last().is_some_and(|row_kind| matches!(row_kind.kind, ExprKind::Case { .. }))
    {
        return true;
    }

    match kind.about().facts().changes {
        OutputChangelogMode::AsInputs => inputs.iter().any(|input| input.has_any_retractions),
        mode => mode == OutputChangelogMode::Updates,
    }
}

fn derive_volatile_columns(graph: &OperatorGraph, node: &GraphNode, inputs: &[StreamChanges]) -> BTreeSet<usize> {
    let mut volatile = BTreeSet::new();
    for (index, column) in graph.describe_output_columns(node).unwrap_or_default().into_iter().enumerate() {
        let is_volatile = match (&node.kind, column.origin) {
            (OperatorKind::Calc(calc), _) => is_volatile_expr(&calc.project[index], &inputs[0].volatile),
            (_, ColumnOrigin::Input(input, input_column) | ColumnOrigin::Outer(input, input_column)) => {
                inputs[input].volatile.contains(&input_column)
            }
            (_, ColumnOrigin::Made(..)) => false,
        };
        if is_volatile {
            volatile.insert(index);
        }
    }
    volatile
}

/// An operator retracts a result only while it has the state behind it, which a `STATE_TTL` hint may prolong.
fn derive_row_lifetime_ms(kind: &OperatorKind, inputs: &[StreamChanges]) -> u64 {
    let left_ms = kind.ttl_ms(LEFT_INPUT).unwrap_or(FOREVER_MS);
    let right_ms = kind.ttl_ms(RIGHT_INPUT).unwrap_or(FOREVER_MS);

    match kind {
        OperatorKind::Join(join) => match join.kind {
            JoinKind::Inner => left_ms.min(right_ms),
            JoinKind::Full => left_ms.max(right_ms),
            JoinKind::Right => right_ms,
            _ => left_ms,
        },
        OperatorKind::GroupAggregate(_) | OperatorKind::TopN(_) => left_ms,
        _ => inputs.first().map_or(0, |input| input.lifetime_ms),
    }
}

fn derive_upsert_key(node: &GraphNode, inputs: &[StreamChanges]) -> Option<BTreeSet<usize>> {
    match &node.kind {
        OperatorKind::GroupAggregate(group) => Some((0..group.keys.len()).collect()),
        OperatorKind::TopN(top) if top.limit == 1 => Some(top.keys.iter().copied().collect()),
        OperatorKind::TopN(top) if top.numbered => {
            Some(top.keys.iter().copied().chain([node.row_number_column()]).collect())
        }
        OperatorKind::Calc(calc) => {
            inputs[0].upsert_key.as_ref()?.iter().map(|key| find_key_column(calc, *key)).collect()
        }
        // Rows with the same join key pass through one subtask. The key identifies a row if it does so in the inputs.
        OperatorKind::Join(join) if !matches!(join.kind, JoinKind::Right | JoinKind::Full) => {
            let (left, right): (Vec<usize>, Vec<usize>) = join.keys.iter().copied().unzip();
            let has_one_partner = matches!(join.kind, JoinKind::Semi | JoinKind::Anti)
                || contains_upsert_key(&right, &inputs[RIGHT_INPUT]);
            if !has_one_partner {
                return None;
            }

            Some(inputs[LEFT_INPUT].upsert_key.clone()?.into_iter().chain(left).collect())
        }
        _ => None,
    }
}

/// The output column that has a key column, perhaps in a wider type.
fn find_key_column(calc: &Calc, key: usize) -> Option<usize> {
    calc.project.iter().position(|expr| match &expr.kind {
        ExprKind::Cast { input, .. } => {
            as_column_index(input) == Some(key)
                && matches!((&input.ty, &expr.ty), (DataType::Int32, DataType::Int64) | (_, DataType::String))
        }
        _ => as_column_index(expr) == Some(key),
    })
}

fn contains_upsert_key(columns: &[usize], changes: &StreamChanges) -> bool {
    changes.upsert_key.as_ref().is_some_and(|key| key.iter().all(|column| columns.contains(column)))
}

pub fn is_volatile_expr(expr: &Expr, volatile_inputs: &BTreeSet<usize>) -> bool {
    match &expr.kind {
        ExprKind::Column(column) => volatile_inputs.contains(column),
        ExprKind::Call { function, .. } if Builtin::by_name(function).is_some_and(|builtin| builtin.is(VOLATILE)) => {
            true
        }
        ExprKind::Call { function, .. } if matches!(function.as_str(), "random" | "uuid") => true,
        _ => expr.children().into_iter().any(|child| is_volatile_expr(child, volatile_inputs)),
    }
}
