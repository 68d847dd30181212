//! Adapts a job so that its images can stay in the tier that reads them, such as the gateways beside the cameras. An
//! image model is trained at that tier's sites, and a broadcast join runs where the images are.
//!
//! A tier is run either by *sites*, which have their own coordinators, or by *remote workers*, which report to a
//! coordinator in a higher tier. A job with state from an older planner *edition* keeps that edition's translation.

use super::operators::{list_key_columns, list_stored_columns};
use super::tables::{JobImages, table_name};
use super::value::{Dependency, Derivation, ValueLineage};
use crate::contract::edition::{PlannerEdition, is_edition_at_least};
use crate::contract::options::PlanOptions;
use crate::logical::catalog::SqlCatalog;
use crate::lower::graph::columns::as_column_index;
use crate::lower::graph::{NodeId, OperatorGraph, find_image_argument};
use crate::lower::place::{STREAM_INPUT, tiers};
use crate::lower::relation::federated;
use crate::text::error::PlannerError;
use ef_proto::expr::Expr;
use ef_proto::placement::{PlacementConstraint, Tier};
use ef_proto::plan::{Federation, Learn, OperatorKind, Score};
use std::collections::BTreeMap;

/// Moves the work on images to their tier. `constraints` has the placement of the job's tables.
pub fn move_image_operators_to_sites(
    graph: &mut OperatorGraph,
    constraints: &mut BTreeMap<NodeId, PlacementConstraint>,
    catalog: &SqlCatalog,
    job_tier: Option<Tier>,
    options: &PlanOptions,
) -> Result<(), PlannerError> {
    let Some(images) = JobImages::find_in_job(graph, catalog, job_tier)? else { return Ok(()) };

    let mut learners = Vec::new();
    for (index, node) in graph.nodes.iter().enumerate().filter(|(_, node)| !node.inputs.is_empty()) {
        let first_input = images.lineage.input_lineage(node, 0);
        let Some(tier) = images.find_lowest_restricted_tier(first_input.list_column_dependencies()) else {
            continue;
        };
        match &node.kind {
            OperatorKind::Learn(learn)
                if learn.model.takes_image()
                    && options.has_sites(tier)
                    && is_edition_at_least(PlannerEdition::Fourth) =>
            {
                learners.push((index, learn.clone()));
            }
            // Pin a broadcast join to the workers of its stream input. It would otherwise follow its table to a higher
            // tier.
            kind if kind.shared_input().is_some() && options.has_remote_workers(tier) => {
                let NodeId(stream_producer) = node.inputs[STREAM_INPUT][0].node;
                let derived = tiers::derive_placement_constraints(graph, constraints, job_tier);
                constraints.insert(NodeId(index), derived[stream_producer].clone());
            }
            _ => {}
        }
    }

    let site = options.cut.as_ref().map_or("", |cut| &cut.site);
    for (index, learn) in learners {
        federate_learner(graph, index, learn, catalog, site);
    }
    Ok(())
}

/// Replaces a learner by an operator that only scores rows with the model's newest version. Training moves to a new
/// branch, in which the sites send feature vectors instead of images.
fn federate_learner(graph: &mut OperatorGraph, index: usize, learn: Learn, catalog: &SqlCatalog, site: &str) {
    let Some(scoring) = catalog.models.get(&learn.model.name).and_then(|model| model.scoring.as_ref()) else { return };
    let mut score = Score {
        // No output has a METADATA key, because the model computes them all.
        metadata: vec![String::new(); learn.model.outputs.len()],
        args: learn.args.clone(),
        split_keys: learn.args.clone(),
        ..scoring.score.clone()
    };
    score.model.bindings.clone_from(&learn.model.bindings);

    // `add_federated_learner` derives both halves from this: the one at the sites, and the one that merges.
    let federation = Federation { merges: false, site: String::new(), min_rows: 1, reference: score.reference.clone() };
    let rows = graph.nodes[index].inputs[0].clone();
    graph.nodes[index].kind = OperatorKind::Score(score);
    federated::add_federated_learner(graph, Learn { federation: Some(federation), ..learn }, rows, site);
}

/// The values that an operator's error messages may quote.
pub fn list_values_quoted_in_errors(images: &JobImages, index: usize) -> Vec<Dependency> {
    let node = &images.lineage.graph.nodes[index];
    let inputs = images.lineage.input_lineages(node);
    let record = ValueLineage::from_whole_record(table_name(&node.kind).unwrap_or_default());

    let quoted: Vec<&ValueLineage> = match &node.kind {
        OperatorKind::Source(source) if node.kind.reads_images() => {
            let exprs = source.project.iter().chain(source.watermark.iter().map(|watermark| &watermark.expr));
            // The METADATA columns come last, and contain no image.
            let image_columns = source.physical.len() - source.metadata.len();
            if list_operand_columns(exprs).any(|column| column < image_columns) { vec![&record] } else { Vec::new() }
        }
        OperatorKind::Source(_) => vec![&record],
        OperatorKind::Calc(calc) => {
            let operands = list_operand_columns(calc.project.iter().chain(&calc.filter));
            operands.filter_map(|column| inputs[0].columns.get(column)).collect()
        }
        OperatorKind::LookupJoin(join) => {
            let operands = list_key_columns(join).chain(list_operand_columns(join.filter.iter()));
            operands.filter_map(|column| inputs[0].columns.get(column)).chain([&record]).collect()
        }
        kind if let Some((keys, calls)) = kind.grouped() => {
            list_stored_columns(keys, calls).into_iter().map(|column| &inputs[0].columns[column]).collect()
        }
        OperatorKind::Track(_) | OperatorKind::Unnest(_) => Vec::new(),
        kind if find_image_argument(kind).is_some() => Vec::new(),
        _ => inputs.iter().flat_map(|input| &input.columns).collect(),
    };
    quoted.into_iter().flat_map(|value| value.derive_dependencies(Derivation::Piece)).collect()
}

/// The columns that expressions compute with, rather than pass on.
pub fn list_operand_columns<'a>(exprs: impl Iterator<Item = &'a Expr>) -> impl Iterator<Item = usize> {
    exprs.filter(|expr| as_column_index(expr).is_none()).flat_map(Expr::columns)
}
