//! Lowers sources. Each table has one source operator for the whole job, with the columns that any query reads.

use super::expr;
use super::rel::{LateRowColumns, PendingRelation};
use super::roles::ColumnTimeRole;
use super::versions::keeps_versions;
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
use datafusion_expr::{Expr as DfExpr, LogicalPlan, TableScan};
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
    /// The same, where an expression reads a STRING or BYTES column before the join. Debezium may leave out such a
    /// value, which must be restored first.
    ComputedVersions,
}

/// What all queries of a job read from one table.
struct SourceTableUsage {
    table: Arc<CatalogTable>,
    /// Indices of the table's columns that are read.
    columns: BTreeSet<usize>,
    common: CommonTableOptions,
    progress: WatermarkProgress,
    /// The table's source operator, once a scan has been lowered.
    port: Option<OutputPort>,
    /// The columns that are computed after the normalizer, each with the columns that it reads.
    #[deprecated(note = "RENAME deferred deferred_columns")]
    deferred: BTreeMap<usize, Vec<usize>>,
    /// Whether the table is the versioned side of a temporal join.
    #[deprecated(note = "RENAME versioned is_versioned")]
    versioned: bool,
    /// Whether the source's last column marks deleted rows.
    #[deprecated(note = "RENAME deletes has_deletion_marker")]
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
        part: Option<&JobPartSpec>,
    ) -> Result<SourceLowering, PlannerError> {
        let mut sources = SourceLowering {
            tables: BTreeMap::new(),
            site: part.map(|part| part.site.clone()).unwrap_or_default(),
            ttl_ms: settings.state_ttl_ms.filter(|ms| *ms > 0),
            events_duplicate: settings.events_duplicate && since(PlannerEdition::Second),
            normalizers: BTreeSet::new(),
        };
        sources.record_table_scans(inserts)?;

        for usage in sources.tables.values_mut() {
            if usage.is_upsert() || sources.events_duplicate || usage.is_keyed_cdc() {
                usage.select_primary_key_columns();
            }
            usage.parse_common_options(catalog, settings)?;
            usage.finish_column_selection();
        }
        Ok(sources)
    }

    fn record_table_scans(&mut self, inserts: &[BoundInsert]) -> Result<(), PlannerError> {
        let mut first_error = None;
        let mut versioned_tables = BTreeSet::new();
        for insert in inserts {
            let traversal = insert.plan.apply_with_subqueries(|plan| {
                if let LogicalPlan::TableScan(scan) = plan
                    && scan.source.downcast_ref::<LookupSource>().is_none()
                    && let Err(error) = self.uses(scan)
                {
                    first_error.get_or_insert(error);
                    return Ok(TreeNodeRecursion::Stop);
                }
                versioned_tables.extend(versioned_table(plan));
                Ok(TreeNodeRecursion::Continue)
            });
            traversal.map_err(datafusion)?;
        }

        if let Some(error) = first_error {
            return Err(error);
        }

        for usage in self.tables.values_mut() {
            usage.versioned = versioned_tables.contains(&usage.table.name);
        }
        Ok(())
    }

    #[deprecated(note = "RENAME uses record_scanned_columns")]
    fn uses(&mut self, scan: &TableScan) -> Result<(), PlannerError> {
        let table = table_of(scan)?;
        let connector = table.connector();
        if connector_supports(connector, TableUse::LookedUp) && !connector_supports(connector, TableUse::Read) {
            let message = format!("table `{}` with 'connector' = '{connector}' cannot be read as a stream", table.name);
            let hint = "accepted: JOIN it FOR SYSTEM_TIME AS OF o.proc_time ON …, or INSERT INTO it";
            return Err(PlannerError::new(message, table.place_of("connector")).hint(hint));
        }

        let usage = self.tables.entry(table.name.clone()).or_insert_with(|| SourceTableUsage {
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
            Some(columns) => usage.columns.extend(columns),
            None => usage.columns.extend(0..table.columns.len()),
        }
        Ok(())
    }

    /// Translates a table scan to a selection of columns from the table's one source operator.
    #[deprecated(note = "RENAME scan lower_scan")]
    pub fn scan(
        &mut self,
        scan: &TableScan,
        scan_usage: ScanUsage,
        graph: &mut OperatorGraph,
    ) -> Result<PendingRelation, PlannerError> {
        let name = &table_of(scan)?.name;
        if scan.fetch.is_some() {
            return Err(PlannerError::new("LIMIT is not supported", SqlSpan::UNKNOWN));
        }

        let usage = self.tables.get_mut(name).expect("every scan has been seen");
        let source = match usage.port {
            Some(port) => port,
            None => usage.add_source_operator(graph, &self.site)?,
        };
        usage.port = Some(source);

        let all_columns: Vec<usize> = (0..usage.table.columns.len()).collect();
        let scanned_columns = scan.projection.as_ref().unwrap_or(&all_columns);
        let reads_raw_changes = usage.can_skip_normalizer(scan_usage, scanned_columns);
        let primary_key = &usage.table.primary_key;

        let mut available_columns: Vec<usize> = usage.columns.iter().copied().collect();
        let port = if !reads_raw_changes && usage.is_upsert() {
            usage.newest(source, self.ttl_ms, graph)
        } else if !reads_raw_changes && usage.is_keyed_cdc() {
            // The state has only this scan's columns, so that it does not depend on other queries.
            available_columns.retain(|column| usage.is_column_needed_by_scan(*column, scanned_columns));
            let positions: Vec<usize> =
                available_columns.iter().map(|column| usage.columns.range(..column).count()).collect();

            let keeps_delete_time = matches!(scan_usage, ScanUsage::Versions | ScanUsage::ComputedVersions);
            let time = usage.table.watermark.as_ref().map(|watermark| watermark.column.as_str());
            let version_time = if keeps_delete_time { time } else { None };
            add_normalizer(graph, source, &positions, primary_key, self.ttl_ms, self.events_duplicate, version_time)
        } else if self.events_duplicate && graph.nodes[source.node.0].changelog && !primary_key.is_empty() {
            usage.once(source, self.ttl_ms, graph)
        } else {
            source
        };
        if port != source {
            self.normalizers.insert(port.node);
        }

        let mut relation = usage.build_relation(port, reads_raw_changes, graph);
        relation.columns = usage.lower_scanned_columns(scanned_columns, &available_columns, &relation.base)?;
        relation.names = scanned_columns.iter().map(|column| usage.table.columns[*column].field.clone()).collect();
        Ok(relation)
    }

    /// The placement constraint of each source created so far.
    #[deprecated(note = "RENAME constraints placement_constraints")]
    pub fn constraints(&self) -> BTreeMap<NodeId, PlacementConstraint> {
        self.tables.values().filter_map(|usage| Some((usage.port?.node, usage.common.constraint.clone()))).collect()
    }

    /// For each source, its `'site.key'` column and the columns that hold the site's name.
    #[deprecated(note = "RENAME site_keys site_key_columns")]
    pub fn site_keys(&self) -> BTreeMap<NodeId, Vec<String>> {
        self.tables.values().filter_map(|usage| Some((usage.port?.node, usage.list_site_key_columns()))).collect()
    }

    /// The `'scan.parallelism'` of each source that sets it.
    #[deprecated(note = "RENAME parallelisms declared_parallelisms")]
    pub fn parallelisms(&self) -> impl Iterator<Item = (NodeId, u32)> {
        self.tables.values().filter_map(|usage| Some((usage.port?.node, usage.common.parallelism?)))
    }

    #[deprecated(note = "RENAME residency residency_rules")]
    pub fn residency(&self) -> BTreeMap<NodeId, DataResidency> {
        self.tables.values().filter_map(|usage| Some((usage.port?.node, usage.common.residency.clone()))).collect()
    }

    /// The `'offline.max-hold'` of each source that sets it.
    #[deprecated(note = "RENAME max_holds_ms offline_max_holds_ms")]
    pub fn max_holds_ms(&self) -> BTreeMap<NodeId, u64> {
        self.tables.values().filter_map(|usage| Some((usage.port?.node, usage.common.max_hold_ms?))).collect()
    }

    /// The `'watermark.max-behind'` of each source table that sets it.
    #[deprecated(note = "RENAME max_behinds_ms watermark_max_behinds_ms")]
    pub fn max_behinds_ms(&self) -> BTreeMap<NodeId, u64> {
        self.tables.values().filter_map(|usage| Some((usage.port?.node, usage.common.max_behind_ms?))).collect()
    }

    /// The sources created so far.
    #[deprecated(note = "RENAME made list_side_tables")]
    pub fn made(&self) -> impl Iterator<Item = SourceSideTables<'_>> {
        self.tables.values().filter_map(|usage| {
            Some(SourceSideTables {
                table: &usage.table,
                port: usage.port?,
                late_table: usage.common.late_table.as_deref(),
                error_table: usage.common.error_table.as_deref(),
                diverts_failed_rows: usage.common.diverts_failed_rows,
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
        let has_cdc_format = ["format", "value.format"]
            .iter()
            .filter_map(|key| self.table.options.get(*key))
            .any(|format| matches!(format.as_str(), "debezium-json" | "debezium-avro-confluent" | "canal-json"));

        has_cdc_format && !self.table.primary_key.is_empty() && since(PlannerEdition::Fourth)
    }

    fn is_primary_key_column(&self, column: usize) -> bool {
        self.table.primary_key.contains(&self.table.columns[column].field.name)
    }

    fn list_site_key_columns(&self) -> Vec<String> {
        self.table
            .columns
            .iter()
            .filter(|column| self.table.names_site(column))
            .map(|column| column.field.name.clone())
            .chain(self.common.site_key.clone())
            .collect()
    }

    fn select_primary_key_columns(&mut self) {
        for column in 0..self.table.columns.len() {
            if self.is_primary_key_column(column) {
                self.columns.insert(column);
            }
        }
    }

    fn parse_common_options(&mut self, catalog: &SqlCatalog, settings: &PlannerSettings) -> Result<(), PlannerError> {
        let mut options = TableOptions::new(&self.table.name, self.table.options.clone());
        self.common = CommonTableOptions::parse(&mut options).map_err(|error| self.table.option_error(error))?;
        self.common.idle_timeout_ms = self.common.idle_timeout_ms.or(settings.idle_timeout_ms);

        self.check_side_tables_exist(catalog)?;
        self.check_columns_named_in_options()?;

        // With a `late.table`, advance the watermark row by row. The default mode looks ahead in the input before
        // advancing the watermark, so no row would ever be late.
        let default_progress =
            if self.common.late_table.is_some() { WatermarkProgress::ByRow } else { WatermarkProgress::LookAhead };
        self.progress = settings.progress.unwrap_or(default_progress);
        Ok(())
    }

    fn check_side_tables_exist(&self, catalog: &SqlCatalog) -> Result<(), PlannerError> {
        for (option, side_table) in [("late.table", &self.common.late_table), ("error.table", &self.common.error_table)]
        {
            if let Some(name) = side_table
                && !catalog.tables.contains_key(name)
            {
                let message = format!("table `{}`: side table `{name}` does not exist", self.table.name);
                let hint = near(name, catalog.tables.keys().map(String::as_str));
                return Err(PlannerError::new(message, self.table.place_of(option)).hint(hint));
            }
        }
        Ok(())
    }

    fn check_columns_named_in_options(&self) -> Result<(), PlannerError> {
        let site_key = self.common.site_key.iter().map(|column| ("site.key", column));
        let residency = self.common.residency.columns.iter().map(|column| ("residency.columns", column));

        for (option, column) in site_key.chain(residency) {
            if self.table.column(column).is_none() {
                let names = self.table.columns.iter().map(|column| column.field.name.as_str());
                return Err(self.option_column_error(option, column, "does not exist").hint(near(column, names)));
            }

            if option == "residency.columns"
                && self.table.watermark.as_ref().is_some_and(|watermark| watermark.reads(column))
            {
                let reason = "is used by the WATERMARK, which is sent wherever rows of the table are sent";
                return Err(self
                    .option_column_error(option, column, reason)
                    .hint("accepted: columns that the WATERMARK does not read"));
            }
        }
        Ok(())
    }

    fn option_column_error(&self, option: &str, column: &str, reason: &str) -> PlannerError {
        let message = format!("table `{}`: '{option}': column `{column}` {reason}", self.table.name);
        PlannerError::new(message, self.table.place_of(option))
    }

    /// Adapts the columns that the queries read to the table's options.
    fn finish_column_selection(&mut self) {
        if self.common.late_table.is_some() {
            // Read all columns, because late rows are written to the `late.table` in full.
            self.columns.extend(0..self.table.columns.len());
        }
        if self.is_keyed_cdc() && self.common.late_table.is_none() {
            self.defer_computed_columns();
        }

        if self.columns.is_empty() {
            // Keep at least one column, so that rows can be counted.
            let first_physical =
                self.table.columns.iter().position(|column| matches!(column.kind, ColumnKind::Physical));
            self.columns.insert(first_physical.unwrap_or(0));
        }
    }

    /// Debezium may leave out a STRING or BYTES value, which only the normalizer restores. So the source does not
    /// compute the columns that read one, unless something else needs them there.
    fn defer_computed_columns(&mut self) {
        let table = &self.table;
        for index in self.columns.clone() {
            let CatalogColumn { field, kind: ColumnKind::Computed { expr, .. }, .. } = &table.columns[index] else {
                continue;
            };
            if expr.is_volatile() || self.must_compute_in_source(&field.name) {
                continue;
            }

            let references = expr.column_refs();
            let inputs: Vec<usize> = (0..table.columns.len())
                .filter(|input| references.iter().any(|reference| reference.name == table.columns[*input].field.name))
                .collect();
            if inputs.iter().any(|input| self.may_be_omitted_by_debezium(*input)) {
                self.columns.remove(&index);
                self.columns.extend(&inputs);
                self.deferred.insert(index, inputs);
            }
        }
    }

    fn must_compute_in_source(&self, column_name: &str) -> bool {
        let time_column = self.table.watermark.iter().map(|watermark| &watermark.column);
        time_column
            .chain(&self.table.primary_key)
            .chain(&self.common.site_key)
            .chain(&self.common.residency.columns)
            .any(|name| name == column_name)
    }

    fn may_be_omitted_by_debezium(&self, column: usize) -> bool {
        matches!(self.table.columns[column].field.ty, DataType::String | DataType::Bytes)
            && !self.is_primary_key_column(column)
    }

    /// Whether the reader takes the table's changes by key as they are, and needs no retractions of whole rows.
    fn can_skip_normalizer(&self, scan_usage: ScanUsage, scanned_columns: &[usize]) -> bool {
        match scan_usage {
            ScanUsage::Rows => false,
            ScanUsage::Versions => !scanned_columns.iter().any(|column| self.deferred.contains_key(column)),
            ScanUsage::ComputedVersions => !self.is_keyed_cdc(),
            ScanUsage::FilteredCopy => !(self.is_keyed_cdc() || (self.is_upsert() && since(PlannerEdition::Fourth))),
        }
    }

    fn is_column_needed_by_scan(&self, column: usize, scanned_columns: &[usize]) -> bool {
        let feeds_deferred_column = scanned_columns
            .iter()
            .filter_map(|scanned| self.deferred.get(scanned))
            .any(|inputs| inputs.contains(&column));
        scanned_columns.contains(&column) || feeds_deferred_column || self.is_primary_key_column(column)
    }

    /// The rows of `port`, which is the table's source or a normalizer after it.
    fn build_relation(&self, port: OutputPort, reads_raw_changes: bool, graph: &OperatorGraph) -> PendingRelation {
        let node = &graph.nodes[port.node.0];
        let mut schema = node.schema.clone();
        let mut is_changelog = node.changelog;
        if is_changelog {
            schema.fields.pop();
        }

        // The column that marks deleted rows either serves as the row kind, or filters them out.
        let mut filter = None;
        if self.deletes && reads_raw_changes {
            schema.fields.pop();
            is_changelog = true;
        } else if self.deletes {
            filter = Some(is_there(&schema));
        }

        let mut relation = PendingRelation::of(vec![port], schema, is_changelog);
        relation.filter = filter;
        if let Some(watermark) = &self.table.watermark
            && let Some(time_column) = relation.base.index_of(&watermark.column)
        {
            relation.roles[time_column] = ColumnTimeRole::Rowtime;
        }

        // Windows do not accept changelogs, so a changelog has no late rows.
        if self.common.late_table.is_some() && !is_changelog {
            relation.carry =
                Some(LateRowColumns { table: self.table.name.clone(), columns: (0..self.columns.len()).collect() });
        }
        relation
    }

    /// An expression over `schema` for each scanned column. `available_columns` lists the table's columns in `schema`.
    fn lower_scanned_columns(
        &self,
        scanned_columns: &[usize],
        available_columns: &[usize],
        schema: &Schema,
    ) -> Result<Vec<Expr>, PlannerError> {
        let positions: BTreeMap<usize, usize> = available_columns.iter().copied().zip(0..).collect();

        let mut exprs = Vec::with_capacity(scanned_columns.len());
        for index in scanned_columns {
            let column = &self.table.columns[*index];
            exprs.push(match &column.kind {
                ColumnKind::Computed { expr, .. } if self.deferred.contains_key(index) => {
                    let input_schema = DFSchema::try_from(schema.to_arrow()).map_err(datafusion)?;
                    expr::to_type(expr::lower(expr, &input_schema)?, &column.field.ty)
                }
                _ => schema.column(positions[index]),
            });
        }
        Ok(exprs)
    }

    /// Adds an operator that turns an upsert source into a changelog of the newest row per key. The source's last
    /// column may mark a row as a deletion.
    #[deprecated(note = "RENAME newest add_upsert_normalizer")]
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
    #[deprecated(note = "RENAME once add_event_deduplication")]
    fn once(&self, source: OutputPort, ttl_ms: Option<u64>, graph: &mut OperatorGraph) -> OutputPort {
        let mut schema = graph.nodes[source.node.0].schema.clone();
        schema.fields.pop();
        let keys: Vec<usize> = self.table.primary_key.iter().filter_map(|name| schema.index_of(name)).collect();
        let last = TopN { replaces: true, ..last_of_each(&keys, ttl_ms) };
        graph.add(OperatorKind::TopN(last), vec![vec![source]], schema, true)
    }

    fn add_source_operator(&mut self, graph: &mut OperatorGraph, site: &str) -> Result<OutputPort, PlannerError> {
        let table = &*self.table;
        let physical = table.physical();
        let mut deferred = DeferredOptions::new(&table.name, &table.options, &physical, &table.primary_key);
        let (mut connector, format) =
            self.parse_connector_and_format(&mut deferred).map_err(|error| table.option_error(error))?;
        self.check_bounded_in_batch_mode(&connector)?;
        check_kafka_topic_pattern(table, &connector)?;

        let is_changelog = connector.reads_changelog(format.as_ref());
        let primary_key: Option<Vec<usize>> = table.primary_key.iter().map(|name| physical.index_of(name)).collect();
        let needs_deletions = !is_changelog && (self.versioned || self.is_upsert());
        self.deletes = connector.deletes(&primary_key.unwrap_or_default(), needs_deletions);
        deferred.changelog = needs_deletions;

        let readable = ReadableColumns::new(table, site)?;
        let project =
            self.columns.iter().map(|index| readable.lower_column(&table.columns[*index])).collect::<Result<_, _>>()?;
        let watermark = self.lower_watermark(&readable, &connector)?;
        let mut source = Source {
            table: table.name.clone(),
            connector,
            format,
            physical: readable.schema,
            metadata: Vec::new(),
            project,
            watermark,
        };

        let read_columns = list_columns_to_read(&source, &physical);
        deferred.keep = read_columns.iter().copied().filter(|column| *column < physical.len()).collect();
        source.connector.prune(&deferred.keep);
        source.metadata = locate_metadata_keys(table, &read_columns);
        retain_read_columns(&mut source, &read_columns);

        let mut output = Schema::new(self.columns.iter().map(|index| table.columns[*index].field.clone()).collect());
        if self.deletes {
            append_deletion_marker_column(&mut source, &mut output, &table.primary_key);
        }
        if is_changelog {
            source.project.push(Expr::column(source.physical.len(), DataType::Int8));
            source.physical = source.physical.with_op();
        }

        let port = graph.add(OperatorKind::Source(source), vec![], output, is_changelog);
        graph.give(port, deferred);
        Ok(port)
    }

    fn parse_connector_and_format(
        &self,
        deferred: &mut DeferredOptions,
    ) -> Result<(SourceConnector, Option<TableFormat>), OptionError> {
        let ((connector, mut format), mut remaining) = deferred.sample(ef_connectors::parse_source)?;
        if let Some(format) = &mut format {
            format.set_keyed(self.is_keyed_cdc());
        }

        CommonTableOptions::parse(&mut remaining)?;
        remaining.finish()?;
        Ok((connector, format))
    }

    fn check_bounded_in_batch_mode(&self, connector: &SourceConnector) -> Result<(), PlannerError> {
        if self.progress != WatermarkProgress::AtEnd || connector.is_bounded() {
            return Ok(());
        }

        let message = format!(
            "table `{}` is unbounded, but SET '{RUNTIME_MODE}' = 'batch' waits for the end of the input: batch mode \
             needs bounded tables",
            self.table.name
        );
        let hint = "accepted: the runtime mode 'streaming' or 'automatic', or options that make the table bounded";
        Err(PlannerError::new(message, self.table.span).hint(hint))
    }

    fn lower_watermark(
        &self,
        readable: &ReadableColumns,
        connector: &SourceConnector,
    ) -> Result<Option<WatermarkSpec>, PlannerError> {
        let Some(watermark) = &self.table.watermark else { return Ok(None) };

        let progress = match self.progress {
            // Videos are read in the order of their times.
            WatermarkProgress::LookAhead if connector.name() == CAMERA => WatermarkProgress::ByRow,
            progress if connector.is_bounded() => progress,
            _ => WatermarkProgress::ByRow,
        };

        Ok(Some(WatermarkSpec {
            expr: readable.lower_table_expr(&watermark.expr)?.substitute(&readable.values),
            idle_timeout_ms: self.common.idle_timeout_ms,
            max_ahead_ms: self.common.max_ahead_ms,
            progress,
        }))
    }
}

/// If `plan` is a temporal join that reads a table directly, returns the name of that versioned table.
#[deprecated(note = "RENAME versioned_table find_versioned_table_name")]
fn versioned_table(plan: &LogicalPlan) -> Option<String> {
    let LogicalPlan::Extension(extension) = plan else { return None };
    let mut plan = extension.node.as_any().downcast_ref::<TemporalNode>()?.right.as_ref();
    while keeps_versions(plan) {
        match plan {
            LogicalPlan::TableScan(scan) => return table_of(scan).ok().map(|table| table.name.clone()),
            _ => plan = plan.inputs().first()?,
        }
    }
    None
}

#[deprecated(note = "RENAME table_of scanned_catalog_table")]
fn table_of(scan: &TableScan) -> Result<&Arc<CatalogTable>, PlannerError> {
    match scan.source.downcast_ref::<PlannerTable>() {
        Some(table) => Ok(&table.table),
        None => {
            Err(PlannerError::new(format!("`{}` is not a table with a connector", scan.table_name), SqlSpan::UNKNOWN))
        }
    }
}

fn connector_supports(connector: &str, table_use: TableUse) -> bool {
    ef_connectors::names(table_use).any(|name| name == connector)
}

/// The columns that a table's computed columns and watermark may read: physical columns, then metadata columns.
struct ReadableColumns {
    schema: Schema,
    df_schema: DFSchema,
    /// The value of each column: the column itself, or the site's name for a `site` METADATA column.
    values: Vec<Expr>,
    table_span: SqlSpan,
}

impl ReadableColumns {
    fn new(table: &CatalogTable, site: &str) -> Result<ReadableColumns, PlannerError> {
        let mut schema = table.physical();
        schema.fields.extend(table.metadata().into_iter().map(|(field, _)| field));
        let df_schema = DFSchema::try_from(schema.to_arrow().as_ref().clone()).map_err(datafusion)?;

        let mut values = identity(&schema);
        for column in table.columns.iter().filter(|column| table.names_site(column)) {
            let index = schema.index_of(&column.field.name).expect("declared by the same table");
            values[index] = text(site);
        }
        Ok(ReadableColumns { schema, df_schema, values, table_span: table.span })
    }

    fn lower_column(&self, column: &CatalogColumn) -> Result<Expr, PlannerError> {
        let ty = &column.field.ty;
        let lowered = match &column.kind {
            ColumnKind::Physical | ColumnKind::Metadata { .. } => {
                let index = self.schema.index_of(&column.field.name).expect("declared by the same table");
                Expr::column(index, ty.clone())
            }
            ColumnKind::Computed { expr, .. } => expr::to_type(self.lower_table_expr(expr)?, ty),
            ColumnKind::Proctime => {
                let now =
                    Expr::call(Builtin::CurrentTimestamp.name(), vec![], DataType::TimestampLtz(TimestampUnit::Milli));
                expr::to_type(now, ty)
            }
        };

        Ok(lowered.substitute(&self.values))
    }

    fn lower_table_expr(&self, expr: &DfExpr) -> Result<Expr, PlannerError> {
        expr::lower(expr, &self.df_schema).map_err(|error| error.or_at(self.table_span))
    }
}

fn check_kafka_topic_pattern(table: &CatalogTable, connector: &SourceConnector) -> Result<(), PlannerError> {
    let SourceConnector::Kafka(KafkaSourceOptions { topics: KafkaTopics::Pattern(pattern), .. }) = connector else {
        return Ok(());
    };
    let Err(error) = regex::Regex::new(pattern) else { return Ok(()) };

    let key = "topic-pattern".to_owned();
    let message =
        format!("table `{}`: option '{key}': found '{pattern}', expected a regular expression: {error}", table.name);
    Err(table.option_error(OptionError::new(key, message)))
}

/// The readable columns that the source needs, in ascending order. They include at least one physical column, and all
/// of those if the format identifies columns by position.
fn list_columns_to_read(source: &Source, physical: &Schema) -> Vec<usize> {
    let watermark = source.watermark.as_ref().map(|watermark| &watermark.expr);
    let mut columns: BTreeSet<usize> = source.project.iter().chain(watermark).flat_map(Expr::columns).collect();
    columns.extend(source.connector.own_column().and_then(|name| physical.index_of(name)));

    let is_positional =
        source.format.as_ref().is_some_and(TableFormat::is_positional) || !source.connector.prunes_keys();
    let reads_physical_column = columns.iter().any(|column| *column < physical.len());
    if is_positional {
        columns.extend(0..physical.len());
    } else if !reads_physical_column && !physical.is_empty() {
        columns.insert(0);
    }
    columns.into_iter().collect()
}

/// The position and the key of each METADATA column among `read_columns`.
fn locate_metadata_keys(table: &CatalogTable, read_columns: &[usize]) -> Vec<(usize, String)> {
    let physical_count = table.physical().len();
    let metadata = table.metadata();

    let mut keys = Vec::new();
    for (position, column) in read_columns.iter().enumerate() {
        if let Some(index) = column.checked_sub(physical_count) {
            let (_, key) = &metadata[index];
            keys.push((position, key.clone()));
        }
    }
    keys
}

/// Removes the other columns from the source's input, and renumbers those in its expressions.
fn retain_read_columns(source: &mut Source, read_columns: &[usize]) {
    source.physical.fields = read_columns.iter().map(|column| source.physical.fields[*column].clone()).collect();

    let watermark = source.watermark.as_mut().map(|watermark| &mut watermark.expr);
    for expr in source.project.iter_mut().chain(watermark) {
        *expr =
            expr.clone().map_columns(&|column| read_columns.binary_search(&column).expect("kept because it is read"));
    }
}

fn append_deletion_marker_column(source: &mut Source, output: &mut Schema, primary_key: &[String]) {
    // A deletion carries the key alone: all other columns may be NULL.
    for field in output.fields.iter_mut().filter(|field| !primary_key.contains(&field.name)) {
        field.nullable = true;
    }

    let position = source.physical.len();
    let marker = Field::new(ROW_KIND, DataType::Int8, false);
    source.metadata.push((position, ROW_KIND.to_owned()));
    source.project.push(Expr::column(position, DataType::Int8));
    source.physical.fields.push(marker.clone());
    output.fields.push(marker);
}
