//! Finds the images in a job's tables: those of a camera or of the format `image`, whatever reaches an image function
//! or model, and all BYTES of a table that sets `'residency.images'`.
//!
//! That option decides whether a table's images may leave the tier that reads them, such as the gateways: never, only
//! blurred, or always. An image is a [`RecordPart`]: a column, or a field within one. A [`Dependency`] records that a
//! value is computed from such a part.

use super::expressions::calls_image_function;
use super::operators::{JobLineage, trace_table_columns};
use super::value::{Blurring, Dependency, RecordPart};
use crate::logical::catalog::{CatalogTable, ColumnKind, SqlCatalog};
use crate::lower::graph::{GraphNode, OperatorGraph, find_image_argument};
use crate::lower::relation::expr;
use crate::text::diagnose::to_planner_error;
use crate::text::error::PlannerError;
use datafusion_common::DFSchema;
use ef_proto::connector::{CommonTableOptions, ImageResidency, TableOptions};
use ef_proto::placement::Tier;
use ef_proto::plan::OperatorKind;
use ef_proto::schema::DataType;
use std::collections::BTreeMap;

pub const OPTION: &str = "residency.images";

/// A table of a job, with its images.
pub struct ImageTable<'a> {
    pub declared: &'a CatalogTable,
    pub tier: Option<Tier>,
    pub rule: ImageResidency,
    pub is_read: bool,
    /// Whether it is a camera, or has the format `image`.
    pub reads_images: bool,
    pub images: Vec<RecordPart>,
}

impl ImageTable<'_> {
    /// Whether the SQL itself demands that the images stay.
    pub fn has_explicit_residency_rule(&self) -> bool {
        self.rule != ImageResidency::Any && self.declared.options.contains_key(OPTION)
    }
}

/// The images of a job's tables, and where they flow.
pub struct JobImages<'a> {
    pub lineage: JobLineage<'a>,
    pub tables: BTreeMap<&'a str, ImageTable<'a>>,
}

impl<'a> JobImages<'a> {
    /// None: the job has nothing to do with images. `job_tier` is `SET 'tier'`.
    pub fn find_in_job(
        graph: &'a OperatorGraph,
        catalog: &'a SqlCatalog,
        job_tier: Option<Tier>,
    ) -> Result<Option<JobImages<'a>>, PlannerError> {
        if !catalog.tables.values().any(|table| table.options.contains_key(OPTION))
            && !graph.nodes.iter().any(uses_images)
        {
            return Ok(None);
        }

        let mut lineage = JobLineage::trace_graph(graph)?;
        let mut tables = BTreeMap::new();
        for node in &graph.nodes {
            let Some(declared) = table_name(&node.kind).and_then(|name| catalog.tables.get(name)) else { continue };
            let mut options = TableOptions::new(&declared.name, declared.options.clone());
            let common = CommonTableOptions::parse(&mut options).map_err(|error| declared.option_error(error))?;

            let table = tables.entry(declared.name.as_str()).or_insert(ImageTable {
                declared,
                tier: common.constraint.tier.or(job_tier),
                rule: common.residency.images,
                is_read: false,
                reads_images: false,
                images: Vec::new(),
            });
            table.is_read |= !matches!(node.kind, OperatorKind::Sink(_));
            table.reads_images |= node.kind.reads_images();
        }

        for table in tables.values_mut().filter(|table| table.is_read) {
            table.images = list_images(table, &mut lineage)?;
        }
        Ok(Some(JobImages { lineage, tables }))
    }

    /// The dependency's table, if the part that it refers to contains an image or lies within one.
    pub fn find_image_table(&self, dependency: &Dependency) -> Option<&ImageTable<'a>> {
        let part = &dependency.part;
        let table = self.tables.get(part.table.as_str())?;
        table.images.iter().any(|image| image.contains(part) || part.contains(image)).then_some(table)
    }

    /// Like [`Self::find_image_table`], but only if the table's rule forbids this form of the image to leave its tier.
    pub fn find_restricted_image_table(&self, dependency: &Dependency) -> Option<&ImageTable<'a>> {
        self.find_image_table(dependency).filter(|table| match table.rule {
            ImageResidency::Stay => true,
            ImageResidency::Blurred => dependency.blurring != Blurring::Proven,
            ImageResidency::Any => false,
        })
    }

    /// The lowest tier in which one of the dependencies must stay.
    pub fn find_lowest_restricted_tier<'b>(
        &self,
        dependencies: impl IntoIterator<Item = &'b Dependency>,
    ) -> Option<Tier> {
        dependencies.into_iter().filter_map(|dependency| self.find_restricted_image_table(dependency)?.tier).min()
    }
}

/// The table that an operator reads, looks up or writes.
pub fn table_name(kind: &OperatorKind) -> Option<&str> {
    match kind {
        OperatorKind::Source(source) => Some(&source.table),
        OperatorKind::LookupJoin(join) => Some(&join.table),
        OperatorKind::Sink(sink) => Some(&sink.table),
        _ => None,
    }
}

fn uses_images(node: &GraphNode) -> bool {
    node.kind.reads_images()
        || find_image_argument(&node.kind).is_some()
        || node.kind.clone().about_mut().expressions().into_iter().any(|expr| calls_image_function(expr))
}

fn list_images(table: &ImageTable, lineage: &mut JobLineage) -> Result<Vec<RecordPart>, PlannerError> {
    let name = &table.declared.name;
    if table.has_explicit_residency_rule() {
        mark_computed_bytes_as_images(table.declared, lineage)?;
    }

    let mut images: Vec<RecordPart> =
        lineage.tracer.images.iter().filter(|part| part.table == *name).cloned().collect();

    if table.reads_images || table.has_explicit_residency_rule() {
        for field in table.declared.physical_schema().fields {
            for path in list_bytes_paths(&field.ty, vec![field.name]) {
                // If an image was found within this column, as under one key of a raw JSON message, restrict only that.
                // Another key may hold something harmless, such as the camera's name.
                let part = RecordPart { table: name.clone(), path };
                if table.reads_images || !images.iter().any(|image| part.contains(image)) {
                    images.push(part);
                }
            }
        }
    }
    Ok(images)
}

/// Treats the origin of each computed BYTES column as an image, even if no query reads that column.
fn mark_computed_bytes_as_images(table: &CatalogTable, lineage: &mut JobLineage) -> Result<(), PlannerError> {
    let mut readable = table.physical_schema();
    readable.fields.extend(table.metadata_columns().into_iter().map(|(field, _)| field));
    let schema = DFSchema::try_from(readable.to_arrow()).map_err(to_planner_error)?;
    let columns = trace_table_columns(&table.name, &readable);

    for column in table.columns.iter().filter(|column| column.field.ty == DataType::Bytes) {
        if let ColumnKind::Computed { expr, .. } = &column.kind {
            let value = lineage.tracer.trace_expr(&expr::lower_expr(expr, &schema)?, &columns);
            lineage.tracer.images.extend(value.list_contained_parts());
        }
    }
    Ok(())
}

/// The paths of all BYTES within a value of type `ty` at `path`. ROW fields are named by position.
fn list_bytes_paths(ty: &DataType, path: Vec<String>) -> Vec<Vec<String>> {
    match ty {
        DataType::Bytes => vec![path],
        DataType::Array(item) => list_bytes_paths(item, path),
        DataType::Map(key, value) if [key, value].iter().any(|ty| !list_bytes_paths(ty, Vec::new()).is_empty()) => {
            vec![path]
        }
        DataType::Row(fields) => fields
            .iter()
            .enumerate()
            .flat_map(|(index, field)| list_bytes_paths(&field.ty, [&path[..], &[index.to_string()]].concat()))
            .collect(),
        _ => Vec::new(),
    }
}
