//! Enforces `'residency.images'`, which keeps a table's images in the tier that reads them, such as the gateways. A job
//! is rejected if an image could reach a higher tier or be stored in state, or if the option has no effect.
//!
//! Each column has [`Dependency`]s on parts of tables. It either may hold such a part's content, or is only
//! *influenced* by it, as a number or a condition is.
//!
//! A tier is run either by *sites*, which have their own coordinators and send rows over *bridges*, or by *remote
//! workers* of a higher tier's coordinator. Jobs with state from before the planner's fourth *edition* are exempt from
//! the checks that it added.

use super::operators::{RowLineage, list_key_columns, list_stored_columns};
use super::tables::{ImageTable, JobImages, OPTION, table_name};
use super::value::{Blurring, Dependency, Derivation, ValueLineage};
use crate::contract::edition::{PlannerEdition, is_edition_at_least};
use crate::lower::graph::{GraphNode, NodeId, OperatorGraph, OutputPort};
use crate::lower::place::{DividedJob, PlacementRules, list_feeding_ports, tiers};
use crate::text::error::PlannerError;
use ef_proto::connector::{ImageResidency, SinkConnector};
use ef_proto::placement::{PlacementConstraint, Tier};
use ef_proto::plan::{EdgeOutput, OperatorKind, TimeDomain};
use ef_proto::schema::DataType;
use std::collections::BTreeMap;

/// For each aggregate in a higher tier, the input columns with images that it only counts. They must be emptied before
/// they are sent.
pub type CountedImages = BTreeMap<NodeId, Vec<usize>>;

/// `divided` holds the placement of the operators if sites run parts of the job.
pub fn check_image_residency(
    graph: &OperatorGraph,
    rules: &PlacementRules,
    divided: Option<&DividedJob>,
) -> Result<CountedImages, PlannerError> {
    let mut counted = CountedImages::new();
    let Some(images) = JobImages::find_in_job(graph, rules.catalog, rules.job_tier)? else { return Ok(counted) };
    let constraints = tiers::derive_placement_constraints(graph, rules.tables, rules.job_tier);
    let checker = ImageChecker { graph, rules, divided, images, constraints };

    for (index, node) in graph.nodes.iter().enumerate() {
        checker.check_state_holds_no_image(index, node)?;

        let emptied_columns = checker.list_only_counted_image_columns(index, node);
        for port in list_feeding_ports(graph, node) {
            checker.check_edge_leaks_no_image(port, index, &emptied_columns)?;
        }
        if !emptied_columns.is_empty() {
            counted.insert(NodeId(index), emptied_columns);
        }
    }

    for table in checker.images.tables.values().filter(|table| table.has_explicit_residency_rule()) {
        checker.check_residency_option_has_effect(table)?;
    }
    Ok(counted)
}

struct ImageChecker<'a> {
    graph: &'a OperatorGraph,
    rules: &'a PlacementRules<'a>,
    divided: Option<&'a DividedJob<'a>>,
    images: JobImages<'a>,
    /// The workers that run each operator, unless sites do.
    constraints: Vec<PlacementConstraint>,
}

impl ImageChecker<'_> {
    /// The tiers at both ends of an edge that leaves a site.
    fn find_tier_crossing(&self, port: OutputPort, reader: usize) -> Option<(Tier, Tier)> {
        self.divided?.find_tier_crossing(port, reader)
    }

    /// Whether sites send only the partial results of this operator.
    fn is_pre_aggregated_at_sites(&self, node: &GraphNode) -> bool {
        self.divided.is_some_and(|job| job.is_pre_aggregated_at_sites(node))
    }

    /// The image columns that an aggregate in a higher tier only counts, as in `COUNT(image)`. Sites can send an empty
    /// value instead.
    fn list_only_counted_image_columns(&self, index: usize, node: &GraphNode) -> Vec<usize> {
        let Some((keys, calls)) = node.kind.grouped() else { return Vec::new() };
        let has_late_rows = matches!(&node.kind, OperatorKind::WindowAggregate(window) if window.late_output);
        let ports = &node.inputs[0];
        let crosses_tiers = ports.iter().any(|port| self.find_tier_crossing(*port, index).is_some());
        // Late rows are written with all their columns, and sites that pre-aggregate send no input rows at all.
        if !crosses_tiers
            || has_late_rows
            || self.is_pre_aggregated_at_sites(node)
            || self.graph.nodes[ports[0].node.0].changelog
        {
            return Vec::new();
        }

        let stored = list_stored_columns(keys, calls);
        let schema = self.graph.schema(ports[0]);
        let mut counted = Vec::new();
        for (column, value) in self.images.lineage.input_lineage(node, 0).columns.iter().enumerate() {
            if matches!(schema.fields[column].ty, DataType::Bytes | DataType::String)
                && !stored.contains(&column)
                && self.images.find_lowest_restricted_tier(&value.dependencies).is_some()
                && is_edition_at_least(PlannerEdition::Fourth)
            {
                counted.push(column);
            }
        }
        counted
    }

    /// The lineage of what is really sent from `port` to `reader`. A column that is only counted reveals no image.
    fn trace_sent_rows(&self, port: OutputPort, reader: usize, emptied_columns: &[usize]) -> RowLineage {
        let node = &self.graph.nodes[reader];
        let mut rows = self.images.lineage.port_lineage(port);

        let counted = match node.kind.grouped() {
            Some((keys, calls))
                if self.is_pre_aggregated_at_sites(node) && self.find_tier_crossing(port, reader).is_some() =>
            {
                let stored = list_stored_columns(keys, calls);
                (0..rows.columns.len()).filter(|column| !stored.contains(column)).collect()
            }
            _ => emptied_columns.to_vec(),
        };
        for column in counted {
            let value = &mut rows.columns[column];
            *value = ValueLineage::new(value.id, value.influences_beyond(Derivation::Cropped));
        }
        rows
    }

    /// Fails if a restricted image leaves its tier on this edge: between the parts of a divided job, to a worker or
    /// table in a higher tier, or through a sink with the `bridge` connector.
    fn check_edge_leaks_no_image(
        &self,
        port: OutputPort,
        reader: usize,
        emptied_columns: &[usize],
    ) -> Result<(), PlannerError> {
        let kind = &self.graph.nodes[reader].kind;
        let rows = self.trace_sent_rows(port, reader, emptied_columns);

        for dependency in rows.list_column_dependencies().chain(&rows.conditions) {
            let Some(table) = self.images.find_restricted_image_table(dependency) else { continue };

            let reader_tier = if self.is_read_by_remote_workers(table) {
                self.constraints[reader].tier
            } else if is_sent_to_table(dependency, &rows, kind) {
                self.accessed_table_tier(kind)
            } else {
                None
            };

            let crossing = self.find_tier_crossing(port, reader);
            let Some(route) = describe_escape_route(table, kind, crossing, reader_tier) else { continue };

            let is_refused_in_all_editions = crossing.is_some() && is_obvious_leak(table, dependency);
            if is_refused_in_all_editions || is_edition_at_least(PlannerEdition::Fourth) {
                return Err(self.image_leak_error(table, dependency, port, reader, &route));
            }
        }
        Ok(())
    }

    /// The tier of the table that an operator writes or looks up.
    fn accessed_table_tier(&self, kind: &OperatorKind) -> Option<Tier> {
        let table = table_name(kind).and_then(|name| self.images.tables.get(name));
        table.and_then(|table| table.tier).or(self.rules.job_tier)
    }

    fn is_read_by_remote_workers(&self, table: &ImageTable) -> bool {
        table.tier.is_some_and(|tier| self.rules.options.has_remote_workers(tier))
    }

    fn image_leak_error(
        &self,
        table: &ImageTable,
        dependency: &Dependency,
        port: OutputPort,
        reader: usize,
        route: &str,
    ) -> PlannerError {
        let name = &table.declared.name;
        let kind = &self.graph.nodes[reader].kind;
        let is_error_row =
            self.graph.nodes[port.node.0].stream_inputs().chain([&port]).any(|port| port.output == EdgeOutput::Errors);
        let column = dependency.part.path.first().map_or("", String::as_str);
        let local_table = table.tier.map_or("a table at the site".into(), |tier| format!("a table at tier {tier}"));

        let (cause, remedy) = if is_error_row {
            ("a bad row and its error may quote one".into(), format!("{local_table}, or one without `raw` and `error`"))
        } else if dependency.derivation == Derivation::Influence {
            (
                format!("a value or a condition depends on the content of column `{column}`"),
                "the outputs of image models, and the count, size or digest of whole images".into(),
            )
        } else if table.rule == ImageResidency::Blurred && dependency.blurring == Blurring::Unproven {
            (
                "the objects of IMAGE_BLUR are not what a model has detected in that very image".into(),
                "IMAGE_BLUR(image, objects) with the input and the unchanged output of one ML_PREDICT, and \
                 IMAGE_CROP after that"
                    .into(),
            )
        } else {
            let remedy = match kind {
                OperatorKind::WindowAggregate(window) if window.late_output => {
                    "no 'late.table', because late rows have all columns".into()
                }
                OperatorKind::Learn(_) | OperatorKind::GroupAggregate(_) => "an input without the images".into(),
                _ if kind.has_state() => {
                    "METADATA `site` among the keys, so that the operator runs at the sites".into()
                }
                _ if table.rule == ImageResidency::Blurred => "IMAGE_BLUR(image, objects)".into(),
                _ => format!("{local_table}, or IMAGE_BLUR(image, objects) with '{OPTION}' = 'blurred'"),
            };
            (format!("they are in column `{column}`"), remedy)
        };

        let option = if is_error_row { "error.table" } else { OPTION };
        PlannerError::new(
            format!("images of table `{name}` would leave {route}: {cause}"),
            self.rules.statement_spans[reader],
        )
        .with_fallback_span(table.declared.option_span(option))
        .hint(format!("accepted: {remedy}; '{OPTION}' = 'any' in table `{name}` lets all images leave"))
    }

    fn check_state_holds_no_image(&self, index: usize, node: &GraphNode) -> Result<(), PlannerError> {
        for dependency in self.list_stored_values(node).iter().flat_map(|value| &value.dependencies) {
            let Some(table) = self.images.find_image_table(dependency) else { continue };
            let name = &table.declared.name;

            // Images from a camera or the format `image` are never stored. Other restricted values are refused only on
            // remote workers, which do not keep their own checkpoints.
            let hint = if table.reads_images && dependency.may_hold_content() {
                match node.kind {
                    OperatorKind::TopN(_) => {
                        "accepted: the first row of each key in the order of a column AS PROCTIME(), which \
                         stores only the key"
                    }
                    _ => {
                        "accepted: write the images to a table with 'format' = 'image', and keep only their \
                         names or numbers here"
                    }
                }
            } else if self.is_read_by_remote_workers(table)
                && self.images.find_restricted_image_table(dependency).is_some()
                && is_edition_at_least(PlannerEdition::Fourth)
            {
                "accepted: a connected site in the table's tier, which keeps its own checkpoints, or \
                 'residency.images' = 'any'"
            } else {
                continue;
            };

            let message = format!("{} would keep images of table `{name}` in its state", node.kind.about().facts().sql);
            return Err(PlannerError::new(message, self.rules.statement_spans[index]).hint(hint));
        }
        Ok(())
    }

    /// The input values that the operator keeps in its state.
    fn list_stored_values(&self, node: &GraphNode) -> Vec<ValueLineage> {
        let mut inputs = self.images.lineage.input_lineages(node);
        let columns = match &node.kind {
            OperatorKind::Track(track) => track.keys.clone(),
            OperatorKind::Crossings(crossings) => crossings.keys.clone(),
            OperatorKind::Learn(learn) => learn.keys.clone(),
            OperatorKind::Change(change) => change.keys.clone(),
            // A deduplication that keeps the first row to arrive stores only the keys that it has seen.
            OperatorKind::TopN(first) if first.inserts && first.time == Some(TimeDomain::Processing) => {
                first.keys.clone()
            }
            kind if let Some((keys, calls)) = kind.grouped() => list_stored_columns(keys, calls),
            // A broadcast join stores only its table.
            kind if let Some(table) = kind.shared_input() => return inputs.swap_remove(table).columns,
            kind if kind.has_state() => return inputs.into_iter().flat_map(|input| input.columns).collect(),
            _ => Vec::new(),
        };
        columns.into_iter().map(|column| inputs[0].columns[column].clone()).collect()
    }

    fn check_residency_option_has_effect(&self, table: &ImageTable) -> Result<(), PlannerError> {
        // Without tiers, all of a job runs where its images are.
        let has_tiers = self.divided.is_some_and(|job| job.spec.tiers.len() > 1)
            || self.images.tables.values().any(|table| table.tier.is_some());
        let has_bridge = self.graph.nodes.iter().any(|node| is_bridge_sink(&node.kind));

        let (cause, remedy) = if !table.is_read {
            ("the job only writes this table", "the option in the table that the images are read from")
        } else if table.images.is_empty() {
            (
                "the table has no BYTES column, and no column feeds an image model or function",
                "a BYTES column, which may be computed, like `image AS UNBASE64(picture)`",
            )
        } else if has_tiers && !has_bridge && table.tier.is_none_or(|tier| tier == Tier::Cloud) {
            ("the table is read in the top tier", "a 'tier' below the cloud, such as 'gateway'")
        } else {
            return Ok(());
        };
        if !is_edition_at_least(PlannerEdition::Fourth) {
            return Ok(());
        }

        let message = format!("table `{}`: '{OPTION}' has no effect, because {cause}", table.declared.name);
        Err(PlannerError::new(message, table.declared.option_span(OPTION))
            .hint(format!("accepted: {remedy}; or remove the option")))
    }
}

fn is_bridge_sink(kind: &OperatorKind) -> bool {
    matches!(kind, OperatorKind::Sink(sink) if matches!(sink.connector, SinkConnector::Bridge(_)))
}

/// A sink sends all columns to its table, but a lookup only its keys.
fn is_sent_to_table(dependency: &Dependency, rows: &RowLineage, reader: &OperatorKind) -> bool {
    match reader {
        OperatorKind::Sink(_) => true,
        OperatorKind::LookupJoin(join) => {
            list_key_columns(join).any(|key| rows.columns[key].dependencies.contains(dependency))
        }
        _ => false,
    }
}

/// Whether the value holds an image from a camera or the format `image`, which must stay or is not blurred at all.
fn is_obvious_leak(table: &ImageTable, dependency: &Dependency) -> bool {
    table.reads_images
        && dependency.may_hold_content()
        && (table.rule == ImageResidency::Stay || dependency.blurring == Blurring::None)
}

/// How the images of `table` would leave their tier or site on the way to `reader`. None if they stay.
fn describe_escape_route(
    table: &ImageTable,
    reader: &OperatorKind,
    crossing: Option<(Tier, Tier)>,
    reader_tier: Option<Tier>,
) -> Option<String> {
    let target = table_name(reader).map_or_else(|| reader.about().facts().sql.into(), |name| format!("table `{name}`"));
    let move_to_higher_tier = table.tier.zip(reader_tier).filter(|(from, to)| to > from);
    if let Some((from, to)) = crossing.or(move_to_higher_tier) {
        return Some(format!("tier {from} for {target} at tier {to}"));
    }

    let is_bound_to_site = table.has_explicit_residency_rule() || table.tier.is_some();
    if is_bridge_sink(reader) && is_bound_to_site {
        return Some(format!("their site through the bridge of {target}"));
    }
    None
}
