//! Lowers sources. Each table has one source operator for the whole job, with the columns that any query reads.

use super::expr;
use super::rel::{LateRowColumns, PendingRelation};
use super::roles::ColumnTimeRole;
use crate::bind::bound::BoundInsert;
use crate::contract::edition::{PlannerEdition, since};
use crate::contract::options::JobPartSpec;
use crate::logical::catalog::{CatalogColumn, CatalogTable, ColumnKind, PlannerTable, SqlCatalog};
use crate::logical::lookup::LookupSource;
use crate::logical::temporal::TemporalNode;
use crate::lower::config::{PlannerSettings, RUNTIME_MODE};
use crate::lower::graph::columns::{identity, is_there, text};
use crate::lower::graph::normalize::add_normalizer;
use crate::lower::graph::upsert::last_of_each;
use crate::lower::graph::{NodeId, OperatorGraph, OutputPort};
use crate::text::diagnose::datafusion;
use crate::text::error::{PlannerError, SqlSpan, near};
use datafusion_common::DFSchema;
use datafusion_common::tree_node::TreeNodeRecursion;
use datafusion_expr::{LogicalPlan, TableScan};
use ef_connectors::connector::TableUse;
use ef_proto::connector::kafka_source::ROW_KIND;
use ef_proto::connector::{
    CAMERA, CommonTableOptions, DataResidency, DeferredOptions, KafkaSourceOptions, KafkaTopics, OptionError,
    SourceConnector, TableFormat, TableOptions,
};
use ef_proto::expr::Expr;
use ef_proto::function::Builtin;
use ef_proto::placement::PlacementConstraint;
use ef_proto::plan::{OperatorKind, SortColumn, Source, TimeDomain, TopN, WatermarkProgress, WatermarkSpec};
use ef_proto::schema::{DataType, Field, Schema, TimestampUnit};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Collects the tables that a job reads and the columns used from each, to create one source operator per table.
pub struct SourceLowering {
    tables: BTreeMap<String, SourceTableUsage>,
    /// The name of this site, for the METADATA column `site`. It affects no operator id, because a source is identified
    /// by its table.
    pub site: String,
    /// How long an upsert source retains the newest row of each key in state. None: forever.
    ttl_ms: Option<u64>,
    /// Whether changelog events may be delivered twice; see [`PlannerSettings::events_duplicate`].
    events_duplicate: bool,
    /// The operators that keep the last row of each key of a table.
    pub normalizers: BTreeSet<NodeId>,
}

/// What a query needs from a table that is updated by key.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ScanUsage {
    /// A changelog that retracts whole rows.
    Rows,
    /// Changes by key, which a temporal join applies itself. It reads a changelog even if other queries do not.
    Versions,
    /// The same for a broadcast join with a filter, which would hide the change that replaces a row.
    FilteredCopy,
    /// The same, where an expression reads a STRING or BYTES column before the join. Debezium may leave out such a value,
    /// which must be restored first.
    ComputedVersions,
}

struct SourceTableUsage {
    table: Arc<CatalogTable>,
    /// Indices of the table's columns that are read.
    columns: BTreeSet<usize>,
    common: CommonTableOptions,
    progress: WatermarkProgress,
    port: Option<OutputPort>,
    /// The columns that are computed after the normalizer, each with the columns that it reads.
    deferred: BTreeMap<usize, Vec<usize>>,
    /// Whether the table is the versioned side of a temporal join.
    versioned: bool,
    /// Whether the source's last column marks deleted rows ([`ROW_KIND`]).
    deletes: bool,
}

/// A source operator, and the tables that receive its late and undecodable rows.
pub struct SourceSideTables<'a> {
    pub table: &'a CatalogTable,
    pub port: OutputPort,
    pub late_table: Option<&'a str>,
    pub error_table: Option<&'a str>,
    pub diverts_failed_rows: bool,
}

impl SourceLowering {
    /// Collects the columns that all queries read from each table.
    pub fn new(
        inserts: &[BoundInsert],
        catalog: &SqlCatalog,
        settings: &PlannerSettings,
        cut: Option<&JobPartSpec>,
    ) -> Result<SourceLowering, PlannerError> {
        let site = cut.map(|cut| cut.site.clone()).unwrap_or_default();
        let ttl_ms = settings.state_ttl_ms.filter(|ms| *ms > 0);
        let events_duplicate = settings.events_duplicate && since(PlannerEdition::Second);
        let mut sources =
            SourceLowering { tables: BTreeMap::new(), site, ttl_ms, events_duplicate, normalizers: BTreeSet::new() };
        let mut failed = None;
        let mut versioned = BTreeSet::new();

        for insert in inserts {
            let walked = insert.plan.apply_with_subqueries(|plan| {
                if let LogicalPlan::TableScan(scan) = plan
                    && scan.source.downcast_ref::<LookupSource>().is_none()
                    && let Err(error) = sources.uses(scan)
                {
                    failed.get_or_insert(error);
                    return Ok(TreeNodeRecursion::Stop);
                }
                versioned.extend(versioned_table(plan));
                Ok(TreeNodeRecursion::Continue)
            });
            walked.map_err(datafusion)?;
        }

        if let Some(error) = failed {
            return Err(error);
        }

        for used in sources.tables.values_mut() {
            used.versioned = versioned.contains(&used.table.name);
            if used.is_upsert() || events_duplicate || used.is_keyed_cdc() {
                let of_key = |column: &CatalogColumn| used.table.primary_key.contains(&column.field.name);
                let key = used.table.columns.iter().enumerate().filter(|(_, column)| of_key(column));
                used.columns.extend(key.map(|(at, _)| at));
            }

            let mut options = TableOptions::new(&used.table.name, used.table.options.clone());
            used.common = CommonTableOptions::parse(&mut options).map_err(|error| used.table.option_error(error))?;
            used.common.idle_timeout_ms = used.common.idle_timeout_ms.or(settings.idle_timeout_ms);
            let sides = [("late.table", &used.common.late_table), ("error.table", &used.common.error_table)];

            for (key, side) in sides {
                let Some(side) = side else { continue };
                if !catalog.tables.contains_key(side) {
                    let names: Vec<&str> = catalog.tables.keys().map(String::as_str).collect();
                    let message = format!("table `{}`: side table `{side}` does not exist", used.table.name);
                    return Err(PlannerError::new(message, used.table.place_of(key)).hint(near(side, names)));
                }
            }

            let site_key = used.common.site_key.iter().map(|column| ("site.key", column));
            let residency = used.common.residency.columns.iter().map(|column| ("residency.columns", column));
            for (option, column) in site_key.chain(residency) {
                let fail = |what: &str| {
                    let message = format!("table `{}`: '{option}': column `{column}` {what}", used.table.name);
                    PlannerError::new(message, used.table.place_of(option))
                };
                if used.table.column(column).is_none() {
                    let names = used.table.columns.iter().map(|column| column.field.name.as_str());
                    return Err(fail("does not exist").hint(near(column, names)));
                }
                if option == "residency.columns" && used.table.watermark.as_ref().is_some_and(|w| w.reads(column)) {
                    let what = "is used by the WATERMARK, which is sent wherever rows of the table are sent";
                    return Err(fail(what).hint("accepted: columns that the WATERMARK does not read"));
                }
            }

            // With a `late.table`, advance the watermark row by row. The default mode looks ahead in the input before
            // advancing the watermark, so no row would ever be late.
            let usual =
                if used.common.late_table.is_some() { WatermarkProgress::ByRow } else { WatermarkProgress::LookAhead };
            used.progress = settings.progress.unwrap_or(usual);
            if used.common.late_table.is_some() {
                // Read all columns, because late rows are written to the `late.table` in full.
                used.columns.extend(0..used.table.columns.len());
            }
            if used.is_keyed_cdc() && used.common.late_table.is_none() {
                used.defer_computed_columns();
            }

            if used.columns.is_empty() {
                // Keep at least one column, so that rows can be counted.
                let physical = used.table.columns.iter().position(|c| matches!(c.kind, ColumnKind::Physical));
                used.columns.insert(physical.unwrap_or(0));
            }
        }
        Ok(sources)
    }

    fn uses(&mut self, scan: &TableScan) -> Result<(), PlannerError> {
        let table = table_of(scan)?;
        let connector = table.connector();
        let is_for = |wanted| ef_connectors::names(wanted).any(|name| name == connector);
        if is_for(TableUse::LookedUp) && !is_for(TableUse::Read) {
            let message = format!("table `{}` with 'connector' = '{connector}' cannot be read as a stream", table.name);
            let hint = "accepted: JOIN it FOR SYSTEM_TIME AS OF o.proc_time ON …, or INSERT INTO it";
            return Err(PlannerError::new(message, table.place_of("connector")).hint(hint));
        }

        let used = self.tables.entry(table.name.clone()).or_insert_with(|| SourceTableUsage {
            columns: BTreeSet::new(),
            common: CommonTableOptions::default(),
            progress: WatermarkProgress::default(),
            port: None,
            versioned: false,
            deferred: BTreeMap::new(),
            deletes: false,
            table: table.clone(),
        });

        match &scan.projection {
            Some(columns) => used.columns.extend(columns),
            None => used.columns.extend(0..table.columns.len()),
        }
        Ok(())
    }

    /// Translates a table scan to a selection of columns from the table's one source operator.
    pub fn scan(
        &mut self,
        scan: &TableScan,
        usage: ScanUsage,
        graph: &mut OperatorGraph,
    ) -> Result<PendingRelation, PlannerError> {
        let name = &table_of(scan)?.name;
        if scan.fetch.is_some() {
            return Err(PlannerError::new("LIMIT is not supported", SqlSpan::UNKNOWN));
        }
        let used = self.tables.get_mut(name).expect("every scan has been seen");
        let port = match used.port {
            Some(port) => port,
            None => {
                let port = used.make(graph, &self.site)?;
                used.port = Some(port);
                port
            }
        };
        let source = port;
        let all: Vec<usize> = (0..used.table.columns.len()).collect();
        let wanted = scan.projection.as_ref().unwrap_or(&all);
        let versions = match usage {
            ScanUsage::Rows => false,
            ScanUsage::Versions => !wanted.iter().any(|column| used.deferred.contains_key(column)),
            ScanUsage::ComputedVersions => !used.is_keyed_cdc(),
            ScanUsage::FilteredCopy => !(used.is_keyed_cdc() || used.is_upsert() && since(PlannerEdition::Fourth)),
        };
        let mut available: Vec<usize> = used.columns.iter().copied().collect();

        let is_changelog = graph.nodes[port.node.0].changelog;
        let port = if used.is_upsert() && !versions {
            used.newest(port, self.ttl_ms, graph)
        } else if !versions && used.is_keyed_cdc() {
            // The state has only this scan's columns, so that it does not depend on other queries.
            available.retain(|column| {
                wanted.contains(column)
                    || wanted
                        .iter()
                        .filter_map(|computed| used.deferred.get(computed))
                        .flatten()
                        .any(|read| read == column)
                    || used.table.primary_key.contains(&used.table.columns[*column].field.name)
            });

            let positions: Vec<usize> = available.iter().map(|column| used.columns.range(..column).count()).collect();
            let keeps_delete_time = matches!(usage, ScanUsage::Versions | ScanUsage::ComputedVersions);
            let time = used.table.watermark.as_ref().map(|watermark| watermark.column.as_str());
            let version_time = if keeps_delete_time { time } else { None };

            add_normalizer(
                graph,
                port,
                &positions,
                &used.table.primary_key,
                self.ttl_ms,
                self.events_duplicate,
                version_time,
            )
        } else if self.events_duplicate && is_changelog && !used.table.primary_key.is_empty() {
            used.once(port, self.ttl_ms, graph)
        } else {
            port
        };
        self.normalizers.extend((port != source).then_some(port.node));

        let node = &graph.nodes[port.node.0];
        let mut schema = node.schema.clone();
        let mut changelog = node.changelog;
        if changelog {
            schema.fields.pop();
        }
        let mut filter = None;
        if used.deletes && versions {
            schema.fields.pop();
            changelog = true;
        } else if used.deletes {
            filter = Some(is_there(&schema));
        }
        let mut rel = PendingRelation::of(vec![port], schema.clone(), changelog);
        rel.filter = filter;
        let in_source: BTreeMap<usize, usize> = available.iter().enumerate().map(|(at, i)| (*i, at)).collect();
        if let Some(watermark) = &used.table.watermark
            && let Some(at) = schema.index_of(&watermark.column)
        {
            rel.roles[at] = ColumnTimeRole::Rowtime;
        }
        // Windows do not accept changelogs, so a changelog has no late rows.
        if used.common.late_table.is_some() && !changelog {
            rel.carry = Some(LateRowColumns { table: name.clone(), columns: (0..used.columns.len()).collect() });
        }
        let read_column = |column: &usize| match &used.table.columns[*column].kind {
            ColumnKind::Computed { expr, .. } if used.deferred.contains_key(column) => {
                let scope = DFSchema::try_from(schema.to_arrow()).map_err(datafusion)?;
                Ok(expr::to_type(expr::lower(expr, &scope)?, &used.table.columns[*column].field.ty))
            }
            _ => Ok(schema.column(in_source[column])),
        };
        rel.columns = wanted.iter().map(read_column).collect::<Result<_, PlannerError>>()?;
        rel.names = wanted.iter().map(|column| used.table.columns[*column].field.clone()).collect();
        Ok(rel)
    }

    /// The placement constraint of each source created so far.
    pub fn constraints(&self) -> BTreeMap<NodeId, PlacementConstraint> {
        self.tables.values().filter_map(|used| Some((used.port?.node, used.common.constraint.clone()))).collect()
    }

    /// For each source, its `'site.key'` column and the columns that hold the site's name.
    pub fn site_keys(&self) -> BTreeMap<NodeId, Vec<String>> {
        let keys = |used: &SourceTableUsage| {
            let named = used.table.columns.iter().filter(|column| used.table.names_site(column));
            named.map(|column| column.field.name.clone()).chain(used.common.site_key.clone()).collect()
        };
        self.tables.values().filter_map(|used| Some((used.port?.node, keys(used)))).collect()
    }

    /// The `'scan.parallelism'` of each source that sets it.
    pub fn parallelisms(&self) -> impl Iterator<Item = (NodeId, u32)> {
        self.tables.values().filter_map(|used| Some((used.port?.node, used.common.parallelism?)))
    }

    pub fn residency(&self) -> BTreeMap<NodeId, DataResidency> {
        self.tables.values().filter_map(|used| Some((used.port?.node, used.common.residency.clone()))).collect()
    }

    /// The `'offline.max-hold'` of each source that sets it.
    pub fn max_holds_ms(&self) -> BTreeMap<NodeId, u64> {
        self.tables.values().filter_map(|used| Some((used.port?.node, used.common.max_hold_ms?))).collect()
    }

    /// The `'watermark.max-behind'` of each source table that sets it.
    pub fn max_behinds_ms(&self) -> BTreeMap<NodeId, u64> {
        self.tables.values().filter_map(|used| Some((used.port?.node, used.common.max_behind_ms?))).collect()
    }

    /// The sources created so far.
    pub fn made(&self) -> impl Iterator<Item = SourceSideTables<'_>> {
        self.tables.values().filter_map(|used| {
            Some(SourceSideTables {
                table: &used.table,
                port: used.port?,
                late_table: used.common.late_table.as_deref(),
                error_table: used.common.error_table.as_deref(),
                diverts_failed_rows: used.common.diverts_failed_rows,
            })
        })
    }
}

impl SourceTableUsage {
    /// Whether each record replaces the row of its key.
    fn is_upsert(&self) -> bool {
        self.table.connector() == "upsert-kafka"
    }

    /// Whether the table's changes are CDC events that are applied by its PRIMARY KEY.
    fn is_keyed_cdc(&self) -> bool {
        let is_cdc = |key: &&str| {
            self.table.options.get(*key).is_some_and(|format| {
                matches!(format.as_str(), "debezium-json" | "debezium-avro-confluent" | "canal-json")
            })
        };
        ["format", "value.format"].iter().any(is_cdc)
            && !self.table.primary_key.is_empty()
            && since(PlannerEdition::Fourth)
    }

    /// Debezium may leave out a STRING or BYTES value, which only the normalizer restores. So the source does not compute the
    /// columns that read one, unless something else needs them there.
    fn defer_computed_columns(&mut self) {
        let table = &self.table;
        let may_be_unavailable = |column: &CatalogColumn| {
            matches!(column.field.ty, DataType::String | DataType::Bytes)
                && !table.primary_key.contains(&column.field.name)
        };

        for index in self.columns.clone() {
            let CatalogColumn { field, kind: ColumnKind::Computed { expr, .. }, .. } = &table.columns[index] else {
                continue;
            };
            let mut pinned = table
                .watermark
                .iter()
                .map(|watermark| &watermark.column)
                .chain(&table.primary_key)
                .chain(&self.common.site_key)
                .chain(&self.common.residency.columns);
            if expr.is_volatile() || pinned.any(|name| *name == field.name) {
                continue;
            }

            let names = expr.column_refs();
            let inputs: Vec<usize> = (0..table.columns.len())
                .filter(|input| names.iter().any(|read| read.name == table.columns[*input].field.name))
                .collect();
            if inputs.iter().any(|input| may_be_unavailable(&table.columns[*input])) {
                self.columns.remove(&index);
                self.columns.extend(&inputs);
                self.deferred.insert(index, inputs);
            }
        }
    }

    /// Adds an operator that turns an upsert source into a changelog of the newest row per key. The source's last
    /// column may mark a row as a deletion.
    fn newest(&self, source: OutputPort, ttl_ms: Option<u64>, graph: &mut OperatorGraph) -> OutputPort {
        let schema = graph.nodes[source.node.0].schema.clone();
        let keys = self.table.primary_key.iter().filter_map(|name| schema.index_of(name)).collect();
        // Deduplication by processing time keeps the last row to arrive, so the sort order that the operator requires
        // has no effect.
        let order = vec![SortColumn { column: schema.len() - 1, descending: true, nulls_first: false }];
        let newest = TopN { keys, order, limit: 1, ttl_ms, time: Some(TimeDomain::Processing), ..TopN::default() };
        graph.add(OperatorKind::TopN(newest), vec![vec![source]], schema, true)
    }

    /// Deduplicates the changelog of a table whose events may be delivered more than once.
    fn once(&self, source: OutputPort, ttl_ms: Option<u64>, graph: &mut OperatorGraph) -> OutputPort {
        let mut schema = graph.nodes[source.node.0].schema.clone();
        schema.fields.pop();
        let keys: Vec<usize> = self.table.primary_key.iter().filter_map(|name| schema.index_of(name)).collect();
        let last = TopN { replaces: true, ..last_of_each(&keys, ttl_ms) };
        graph.add(OperatorKind::TopN(last), vec![vec![source]], schema, true)
    }

    fn make(&mut self, graph: &mut OperatorGraph, site: &str) -> Result<OutputPort, PlannerError> {
        let table = &*self.table;
        let fail = |error: OptionError| table.option_error(error);
        let mut given = DeferredOptions::new(&table.name, &table.options, &table.physical(), &table.primary_key);
        let ((mut connector, mut format), mut options) = given.sample(ef_connectors::parse_source).map_err(fail)?;
        if let Some(format) = &mut format {
            format.set_keyed(self.is_keyed_cdc());
        }
        CommonTableOptions::parse(&mut options).map_err(fail)?;
        options.finish().map_err(fail)?;
        if self.progress == WatermarkProgress::AtEnd && !connector.is_bounded() {
            let message = format!(
                "table `{}` is unbounded, but SET '{RUNTIME_MODE}' = 'batch' waits for the end of the input: \
                 batch mode needs bounded tables",
                table.name
            );
            let hint = "accepted: the runtime mode 'streaming' or 'automatic', or options that make the table bounded";
            return Err(PlannerError::new(message, table.span).hint(hint));
        }
        if let SourceConnector::Kafka(KafkaSourceOptions { topics: KafkaTopics::Pattern(pattern), .. }) = &connector {
            regex::Regex::new(pattern).map_err(|error| {
                let key = "topic-pattern".to_owned();
                let message = format!(
                    "table `{}`: option '{key}': found '{pattern}', expected a regular expression: {error}",
                    table.name
                );
                fail(OptionError::new(key, message))
            })?;
        }

        // The columns that computed columns and the watermark may read: physical columns, then metadata columns.
        let physical = table.physical();
        let changelog = connector.reads_changelog(format.as_ref());
        let primary_key: Option<Vec<usize>> = table.primary_key.iter().map(|name| physical.index_of(name)).collect();
        let wanted = !changelog && (self.versioned || self.is_upsert());
        self.deletes = connector.deletes(&primary_key.unwrap_or_default(), wanted);
        given.changelog = wanted;
        let metadata = table.metadata();
        let readable: Vec<Field> =
            physical.fields.iter().cloned().chain(metadata.iter().map(|(field, _)| field.clone())).collect();
        let readable = Schema::new(readable);
        let scope = DFSchema::try_from(readable.to_arrow().as_ref().clone()).map_err(datafusion)?;
        // The value of each readable column: the column itself, or the site's name for a `site` METADATA column.
        let mut values = identity(&readable);
        for column in table.columns.iter().filter(|column| table.names_site(column)) {
            let at = readable.index_of(&column.field.name).expect("declared by the same table");
            values[at] = text(site);
        }
        let mut project = Vec::with_capacity(self.columns.len());
        let mut fields = Vec::with_capacity(self.columns.len());
        for index in &self.columns {
            let column = &table.columns[*index];
            let ty = column.field.ty.clone();
            project.push(match &column.kind {
                ColumnKind::Physical | ColumnKind::Metadata { .. } => {
                    let at = readable.index_of(&column.field.name).expect("declared by the same table");
                    Expr::column(at, ty)
                }
                ColumnKind::Computed { expr, .. } => {
                    let lowered = expr::lower(expr, &scope).map_err(|error| error.or_at(table.span))?;
                    expr::to_type(lowered, &ty)
                }
                ColumnKind::Proctime => {
                    let now = Expr::call(
                        Builtin::CurrentTimestamp.name(),
                        vec![],
                        DataType::TimestampLtz(TimestampUnit::Milli),
                    );
                    expr::to_type(now, &ty)
                }
            });
            fields.push(column.field.clone());
        }
        let mut project: Vec<Expr> = project.into_iter().map(|expr: Expr| expr.substitute(&values)).collect();
        let watermark = match &table.watermark {
            None => None,
            Some(watermark) => Some(WatermarkSpec {
                expr: expr::lower(&watermark.expr, &scope)
                    .map_err(|error| error.or_at(table.span))?
                    .substitute(&values),
                idle_timeout_ms: self.common.idle_timeout_ms,
                max_ahead_ms: self.common.max_ahead_ms,
                progress: match self.progress {
                    // Videos are read in the order of their times.
                    WatermarkProgress::LookAhead if connector.name() == CAMERA => WatermarkProgress::ByRow,
                    progress if connector.is_bounded() => progress,
                    _ => WatermarkProgress::ByRow,
                },
            }),
        };
        // Prune unread columns, unless the format identifies columns by position.
        let read = project.iter().chain(watermark.as_ref().map(|watermark| &watermark.expr));
        let mut keep: BTreeSet<usize> = read.flat_map(Expr::columns).collect();
        keep.extend(connector.own_column().and_then(|name| physical.index_of(name)));
        let positional = format.as_ref().is_some_and(TableFormat::is_positional) || !connector.prunes_keys();
        if positional || keep.range(..physical.len()).next().is_none() {
            let all = if positional { physical.len() } else { physical.len().min(1) };
            keep.extend(0..all);
        }
        let keep: Vec<usize> = keep.into_iter().collect();
        given.keep = keep.iter().copied().filter(|column| *column < physical.len()).collect();
        connector.prune(&given.keep);
        let to = |column: usize| keep.binary_search(&column).expect("kept because it is read");
        let mut metadata: Vec<(usize, String)> = keep
            .iter()
            .enumerate()
            .filter(|(_, column)| **column >= physical.len())
            .map(|(at, column)| (at, metadata[*column - physical.len()].1.clone()))
            .collect();
        let mut physical = Schema::new(keep.iter().map(|column| readable.fields[*column].clone()).collect());
        project = project.into_iter().map(|expr| expr.map_columns(&to)).collect();
        if self.deletes {
            // A deletion carries the key alone: all other columns may be NULL.
            let of_key = |field: &Field| table.primary_key.contains(&field.name);
            fields.iter_mut().filter(|field| !of_key(field)).for_each(|field| field.nullable = true);
            metadata.push((physical.len(), ROW_KIND.to_owned()));
            project.push(Expr::column(physical.len(), DataType::Int8));
            let kind = Field::new(ROW_KIND, DataType::Int8, false);
            physical.fields.push(kind.clone());
            fields.push(kind);
        }
        if changelog {
            project.push(Expr::column(physical.len(), DataType::Int8));
            physical = physical.with_op();
        }
        let source = Source {
            table: table.name.clone(),
            connector,
            format,
            physical,
            metadata,
            project,
            watermark: watermark.map(|w| WatermarkSpec { expr: w.expr.map_columns(&to), ..w }),
        };
        let port = graph.add(OperatorKind::Source(source), vec![], Schema::new(fields), changelog);
        graph.give(port, given);
        Ok(port)
    }
}

/// If `plan` is a temporal join that reads a table directly, returns the name of that versioned table.
fn versioned_table(plan: &LogicalPlan) -> Option<String> {
    let LogicalPlan::Extension(extension) = plan else { return None };
    let mut plan = extension.node.as_any().downcast_ref::<TemporalNode>()?.right.as_ref();
    while super::versions::keeps_versions(plan) {
        match plan {
            LogicalPlan::TableScan(scan) => return table_of(scan).ok().map(|table| table.name.clone()),
            _ => plan = plan.inputs().first()?,
        }
    }
    None
}

fn table_of(scan: &TableScan) -> Result<&Arc<CatalogTable>, PlannerError> {
    match scan.source.downcast_ref::<PlannerTable>() {
        Some(table) => Ok(&table.table),
        None => {
            Err(PlannerError::new(format!("`{}` is not a table with a connector", scan.table_name), SqlSpan::UNKNOWN))
        }
    }
}
