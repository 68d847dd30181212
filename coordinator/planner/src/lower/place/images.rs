//! Keeps images at the tier that reads them, and out of the state of operators.
//!
//! An image is the BYTES column of a camera or of the format `image`, and whatever an expression makes of it that could hold
//! it: bytes, a string or a nested value. Numbers, digests and the outputs of models are not images.

use super::{OperatorPlacement, PlacementInput, feeds};
use crate::contract::options::JobPartSpec;
use crate::lower::graph::{GraphNode, NodeId, OperatorGraph, OutputPort, phases};
use crate::text::error::PlannerError;
use ef_proto::connector::ImageResidency;
use ef_proto::expr::{Expr, ExprKind};
use ef_proto::function::Builtin;
use ef_proto::placement::Tier;
use ef_proto::plan::{
    AggregateFunction, ColumnOrigin, EdgeOutput, OperatorKind, OutputColumn, TimeDomain, error_schema,
};
use ef_proto::schema::DataType;

const DIGESTS: [&str; 7] = ["md5", "ef_sha1", "sha224", "sha256", "sha384", "sha512", "ef_sha2"];

/// Where the images in a column come from.
#[derive(Clone, Copy)]
struct ImageOrigin {
    source: usize,
    /// The table's `'residency.images'` does not let them leave its tier as they are.
    must_stay: bool,
}

type ImageColumns = Vec<Option<ImageOrigin>>;

/// Rejects a job that sends images to a higher tier or keeps them in state. `divided` is as in [`super::residency::check`].
pub fn check(
    graph: &OperatorGraph,
    placement: &PlacementInput,
    divided: Option<(&[OperatorPlacement], &JobPartSpec)>,
) -> Result<(), PlannerError> {
    if !graph.nodes.iter().any(|node| node.kind.reads_images()) {
        return Ok(());
    }
    let mut images = ImageLineage { graph, placement, outputs: Vec::new() };
    for (index, node) in graph.nodes.iter().enumerate() {
        let table =
            images.tier(index).filter(|_| matches!(node.kind, OperatorKind::Sink(_) | OperatorKind::LookupJoin(_)));
        // Sites send only the partial results of such a window.
        let is_split = matches!(&node.kind, OperatorKind::WindowAggregate(it) if divided.is_some_and(|(_, cut)| cut.slices) && phases::splits(it));
        images.check_state(index, node)?;
        for port in feeds(graph, node).into_iter().filter(|_| !is_split) {
            let bridged = divided.filter(|(places, _)| places[port.node.0] != places[index]);
            let bridged =
                bridged.map(|(places, cut)| (cut.tiers[places[port.node.0].level], cut.tiers[places[index].level]));
            let mut columns = images.of_port(port);
            if let (OperatorKind::LookupJoin(_), None) = (&node.kind, bridged) {
                columns.clear();
            }
            for origin in columns.into_iter().flatten().filter(|origin| origin.must_stay) {
                if let Some((from, to)) =
                    bridged.or_else(|| images.tier(origin.source).zip(table).filter(|(own, table)| table > own))
                {
                    return Err(images.leaves(origin, index, from, to));
                }
            }
        }
        let columns = images.of_node(index, node)?;
        images.outputs.push(columns);
    }
    Ok(())
}

struct ImageLineage<'a> {
    graph: &'a OperatorGraph,
    placement: &'a PlacementInput<'a>,
    /// The main output of each operator visited so far.
    outputs: Vec<ImageColumns>,
}

impl ImageLineage<'_> {
    fn tier(&self, node: usize) -> Option<Tier> {
        self.placement.tables.get(&NodeId(node)).and_then(|table| table.tier).or(self.placement.job)
    }

    fn rule(&self, source: usize) -> ImageResidency {
        self.placement.residency.get(&NodeId(source)).map(|residency| residency.images).unwrap_or_default()
    }

    fn table(&self, origin: ImageOrigin) -> &str {
        self.graph.nodes[origin.source].kind.table().map_or("", |(table, _)| table)
    }

    /// The stricter of two origins.
    fn both(&self, a: Option<ImageOrigin>, b: Option<ImageOrigin>) -> Option<ImageOrigin> {
        a.into_iter().chain(b).min_by_key(|origin| (!origin.must_stay, self.tier(origin.source).unwrap_or(Tier::Cloud)))
    }

    fn of_port(&self, port: OutputPort) -> ImageColumns {
        let node = &self.graph.nodes[port.node.0];
        match port.output {
            EdgeOutput::Main => self.outputs[port.node.0].clone(),
            EdgeOutput::Late => self.input(node, 0),
            // A source leaves a bad image out of its bad row, but a sink quotes a rejected row.
            EdgeOutput::Errors => {
                let row =
                    (0..node.inputs.len()).flat_map(|input| self.input(node, input)).fold(None, |a, b| self.both(a, b));
                error_schema()
                    .fields
                    .iter()
                    .map(|field| row.filter(|_| field.name == "raw" || field.name == "error"))
                    .collect()
            }
        }
    }

    fn input(&self, node: &GraphNode, input: usize) -> ImageColumns {
        let edges = node.inputs[input].iter().map(|port| self.of_port(*port));
        edges.reduce(|all, edge| all.into_iter().zip(edge).map(|(a, b)| self.both(a, b)).collect()).unwrap_or_default()
    }

    fn of_node(&self, index: usize, node: &GraphNode) -> Result<ImageColumns, PlannerError> {
        let (input, project) = match &node.kind {
            OperatorKind::Source(source) => {
                let is_image =
                    |at: usize| node.kind.reads_images() && source.metadata.iter().all(|(column, _)| *column != at);
                let origin = ImageOrigin { source: index, must_stay: self.rule(index) != ImageResidency::Any };
                ((0..source.physical.len()).map(|at| is_image(at).then_some(origin)).collect(), &source.project)
            }
            OperatorKind::Calc(calc) => (self.input(node, 0), &calc.project),
            kind => {
                let inputs: Vec<ImageColumns> = (0..node.inputs.len()).map(|input| self.input(node, input)).collect();
                let origin = |column: OutputColumn| match column.origin {
                    ColumnOrigin::Input(input, at) | ColumnOrigin::Outer(input, at) => inputs[input][at],
                    ColumnOrigin::Made(from, _) if matches!(kind, OperatorKind::Unnest(_)) => inputs[0][from[0]],
                    ColumnOrigin::Made(from, _)
                        if matches!(kind, OperatorKind::ArrayAggregate(_)) && may_hold_image(&column.ty) =>
                    {
                        from.iter().fold(None, |all, from| self.both(all, inputs[0][*from]))
                    }
                    ColumnOrigin::Made(..) => None,
                };
                return Ok(self.graph.columns(node)?.into_iter().map(origin).collect());
            }
        };
        Ok(project.iter().map(|expr| self.of_expr(&mut expr.clone(), &input)).collect())
    }

    fn of_expr(&self, expr: &mut Expr, input: &ImageColumns) -> Option<ImageOrigin> {
        match &mut expr.kind {
            ExprKind::Column(column) => input[*column],
            _ if !may_hold_image(&expr.ty) => None,
            ExprKind::Call { function, .. } if DIGESTS.contains(&function.as_str()) => None,
            ExprKind::Call { function, args } if function == Builtin::ImageBlur.name() => {
                let origin = self.of_expr(&mut args[0], input)?;
                Some(ImageOrigin {
                    must_stay: origin.must_stay && self.rule(origin.source) != ImageResidency::Blurred,
                    ..origin
                })
            }
            _ => expr.children_mut().into_iter().fold(None, |all, child| self.both(all, self.of_expr(child, input))),
        }
    }

    fn check_state(&self, index: usize, node: &GraphNode) -> Result<(), PlannerError> {
        let all = |input: usize| self.input(node, input).into_iter().flatten().next();
        let among = |columns: Vec<usize>| columns.into_iter().find_map(|column| self.input(node, 0)[column]);
        let kept = match &node.kind {
            OperatorKind::Track(track) => among(track.keys.clone()),
            OperatorKind::Crossings(crossings) => among(crossings.keys.clone()),
            OperatorKind::Learn(learn) => among(learn.keys.clone()),
            OperatorKind::Change(change) => among(change.keys.clone()),
            OperatorKind::TopN(first) if first.inserts && first.time == Some(TimeDomain::Processing) => {
                among(first.keys.clone())
            }
            kind if let Some((keys, calls)) = kind.grouped() => {
                let stored = calls.iter().filter(|call| call.function != AggregateFunction::Count || call.distinct);
                among(keys.iter().copied().chain(stored.filter_map(|call| call.arg)).collect())
            }
            kind if let Some(table) = kind.shared_input() => all(table),
            kind if kind.has_state() => (0..node.inputs.len()).find_map(all),
            _ => None,
        };
        let Some(origin) = kept else { return Ok(()) };
        let message = format!(
            "{} would keep images of table `{}` in its state",
            node.kind.about().facts().sql,
            self.table(origin)
        );
        let hint = match node.kind {
            OperatorKind::TopN(_) => {
                "accepted: the first row of each key in the order of a column AS PROCTIME(), which stores only the key"
            }
            _ => {
                "accepted: write the images to a table with 'format' = 'image', and keep only their names or numbers here"
            }
        };
        Err(PlannerError::new(message, self.placement.statements[index]).hint(hint))
    }

    fn leaves(&self, origin: ImageOrigin, reader: usize, from: Tier, to: Tier) -> PlannerError {
        let (table, kind) = (self.table(origin), &self.graph.nodes[reader].kind);
        let what =
            kind.table().map_or_else(|| kind.about().facts().sql.into(), |(table, _)| format!("table `{table}`"));
        let hint = match (kind.has_state(), self.rule(origin.source)) {
            (true, _) => "accepted: METADATA `site` among the keys, so that the operator runs at the sites".into(),
            (_, ImageResidency::Blurred) => "accepted: IMAGE_BLUR(image, objects)".into(),
            _ => format!(
                "accepted: a table at tier {from}, or 'residency.images' = 'blurred' or 'any' in table `{table}`"
            ),
        };
        let at = Some(self.placement.statements[reader]).filter(|span| span.is_known());
        let at = at.unwrap_or_else(|| self.placement.catalog.tables[table].place_of("residency.images"));
        PlannerError::new(format!("images of table `{table}` would leave tier {from} for {what} at tier {to}"), at)
            .hint(hint)
    }
}

fn may_hold_image(ty: &DataType) -> bool {
    matches!(ty, DataType::Bytes | DataType::String) || ty.is_nested()
}
