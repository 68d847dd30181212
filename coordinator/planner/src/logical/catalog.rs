//! The catalog of the tables, views, models and functions that a SQL file declares. As in Flink, names are
//! case-sensitive, except those of functions.
//!
//! Connector options are not validated here. They remain strings until a source or sink is built from the table.

use super::models::CatalogModel;
use super::udf::UserFunctionMap;
use crate::statement::ttl::StateTtlHints;
use crate::text::error::{PlannerError, SqlSpan};
use crate::text::types::LengthConstraint;
use arrow_schema::{Fields, Schema as ArrowSchema, SchemaRef};
use datafusion_expr::{Expr, LogicalPlan, TableSource};
use ef_proto::connector::kafka::IGNORED_PROPERTIES;
use ef_proto::connector::{OptionError, SITE, TableOptions, UplinkOptions};
use ef_proto::schema::{Field, Schema};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The tables, views, models and functions that a SQL file has declared so far, by name. Models and functions each have
/// their own namespace; tables and views share one.
#[derive(Clone, Debug, Default)]
pub struct SqlCatalog {
    pub tables: BTreeMap<String, Arc<CatalogTable>>,
    pub views: BTreeMap<String, CatalogView>,
    pub models: BTreeMap<String, Arc<CatalogModel>>,
    pub functions: UserFunctionMap,
    pub ttls: StateTtlHints,
    /// The session's time zone from `SET 'table.local-time-zone'`. None: UTC.
    pub zone: Option<String>,
}

/// A table declared by `CREATE TABLE`.
#[derive(Clone, Debug)]
pub struct CatalogTable {
    pub name: String,
    /// The columns, in declared order.
    pub columns: Vec<CatalogColumn>,
    pub watermark: Option<WatermarkClause>,
    /// The primary key's column names; empty without a `PRIMARY KEY … NOT ENFORCED`.
    pub primary_key: Vec<String>,
    pub partitioned_by: Vec<String>,
    /// The table's `WITH (…)` options as written.
    pub options: BTreeMap<String, String>,
    /// The position of the `CREATE TABLE` statement in the SQL file.
    pub span: SqlSpan,
    /// The position of each `WITH` option's key in the SQL file.
    pub option_spans: BTreeMap<String, SqlSpan>,
}

/// A column of a table declared by `CREATE TABLE`.
#[derive(Clone, Debug)]
pub struct CatalogColumn {
    pub field: Field,
    /// How values written to this column are truncated or padded to its declared length, as in `VARCHAR(10)`.
    pub length_constraint: LengthConstraint,
    pub kind: ColumnKind,
}

/// Where the values of a declared table column come from.
#[derive(Clone, Debug)]
pub enum ColumnKind {
    /// Read and written by the connector and format.
    Physical,
    /// `METADATA [FROM 'key'] [VIRTUAL]`; virtual columns are not written.
    Metadata { key: String, virtual_: bool },
    /// `name AS expr`. The expression is over physical and metadata columns (unqualified names): references to other
    /// computed columns are already replaced.
    Computed { expr: Expr, text: String },
    /// `name AS PROCTIME()`: a processing-time attribute.
    Proctime,
}

/// A table's `WATERMARK FOR column AS expr` clause.
#[derive(Clone, Debug)]
pub struct WatermarkClause {
    /// The event time column, which may be any column of the table except a `PROCTIME()` one.
    pub column: String,
    /// The watermark expression. It has the time column's type, and reads physical and metadata columns (by unqualified
    /// names).
    pub expr: Expr,
    /// The watermark delay in ms, if the watermark expression is `column` (0) or `column - INTERVAL …`.
    pub delay_ms: Option<i64>,
}

impl WatermarkClause {
    pub fn reads_column(&self, column: &str) -> bool {
        self.column == column || self.expr.column_refs().iter().any(|read| read.name == column)
    }
}

/// A view declared by `CREATE VIEW`. Its plan is analysed at the declaration, so that errors point there.
#[derive(Clone, Debug)]
pub struct CatalogView {
    pub plan: Arc<LogicalPlan>,
}

impl CatalogTable {
    /// All columns, in declared order: what a query sees.
    pub fn schema(&self) -> Schema {
        Schema::new(self.columns.iter().map(|column| column.field.clone()).collect())
    }

    /// The columns that the format reads or writes.
    pub fn physical_schema(&self) -> Schema {
        let physical = self.columns.iter().filter(|column| matches!(column.kind, ColumnKind::Physical));
        Schema::new(physical.map(|column| column.field.clone()).collect())
    }

    /// Metadata columns with their keys, in declared order.
    pub fn metadata_columns(&self) -> Vec<(Field, String)> {
        self.columns
            .iter()
            .filter_map(|column| match &column.kind {
                ColumnKind::Metadata { key, .. } => Some((column.field.clone(), key.clone())),
                _ => None,
            })
            .collect()
    }

    /// The columns that an INSERT fills: physical ones and metadata that is not virtual.
    pub fn sink_schema(&self) -> Schema {
        let written = self.columns.iter().filter(|column| {
            matches!(column.kind, ColumnKind::Physical | ColumnKind::Metadata { virtual_: false, .. })
        });
        Schema::new(written.map(|column| column.field.clone()).collect())
    }

    /// An error at the position of the option, or of the table if the option is missing.
    pub fn option_error(&self, error: OptionError) -> PlannerError {
        PlannerError::new(error.message, self.option_span(&error.key))
    }

    /// The position of an option in the SQL, or of the table if it lacks the option.
    pub fn option_span(&self, option: &str) -> SqlSpan {
        *self.option_spans.get(option).unwrap_or(&self.span)
    }

    /// The option 'connector'; empty if it is missing.
    pub fn connector_name(&self) -> &str {
        self.options.get("connector").map_or("", String::as_str)
    }

    /// Whether the job reads the table's changes by comparing snapshots, instead of looking rows up in it.
    pub fn has_snapshot_scan_mode(&self) -> bool {
        self.options.get("scan.mode").is_some_and(|mode| mode == "snapshot")
    }

    pub fn is_parquet(&self) -> bool {
        self.options.get("format").is_some_and(|format| format == "parquet")
    }

    /// Whether an edge site drops the table's oldest rows when its buffer of unsent rows is full.
    pub fn drops_oldest_rows_when_full(&self) -> bool {
        UplinkOptions::parse(&mut TableOptions::new(&self.name, self.options.clone()))
            .is_ok_and(|uplink| uplink.drops_oldest)
    }

    /// A warning if a clause of the `CREATE TABLE` statement has no effect.
    pub fn ignored_clause_warning(&self) -> Option<String> {
        if let Some(explanation) = ef_connectors::mqtt::explain_star_in_topic(&self.options) {
            return Some(format!("line {}: table `{}`: {explanation}", self.span.line, self.name));
        }

        let ignored: Vec<&str> = self
            .options
            .keys()
            .filter(|key| key.strip_prefix("properties.").is_some_and(|name| IGNORED_PROPERTIES.contains(&name)))
            .map(String::as_str)
            .collect();
        if !ignored.is_empty() {
            return Some(format!(
                "line {}: table `{}`: ignoring '{}': offsets are committed at checkpoints, and partitions are \
                 assigned without Kafka's group protocol",
                self.span.line,
                self.name,
                ignored.join("', '")
            ));
        }

        if self.is_parquet() {
            return None;
        }
        let column = self.partitioned_by.first()?;
        Some(format!(
            "line {}: table `{}`: PARTITIONED BY has no effect except for Parquet: `{column}` is written into the \
             rows; to read it from paths like {column}=…, use METADATA FROM 'file.path' and REGEXP_EXTRACT",
            self.span.line, self.name
        ))
    }

    /// Whether a column is the METADATA column that holds the name of the site reading the row. False in a table with
    /// the `bridge` connector, where that column names the sending site.
    pub fn is_local_site_name_column(&self, column: &CatalogColumn) -> bool {
        self.connector_name() != "bridge" && matches!(&column.kind, ColumnKind::Metadata { key, .. } if key == SITE)
    }

    pub fn find_column(&self, name: &str) -> Option<&CatalogColumn> {
        self.columns.iter().find(|column| column.field.name == name)
    }
}

/// The Arrow metadata key that marks columns of type TIMESTAMP(0) in the logical plan.
pub const WHOLE_SECONDS: &str = "whole seconds";

/// A table as a DataFusion table source. Filters are not pushed down into it: the source operator only reads.
#[derive(Debug)]
pub struct PlannerTable {
    pub table: Arc<CatalogTable>,
    schema: SchemaRef,
}

impl PlannerTable {
    pub fn new(table: Arc<CatalogTable>) -> PlannerTable {
        // Mark TIMESTAMP(0) columns, because a timestamp cast to STRING must have as many fractional digits as its
        // column declares.
        let plain = table.schema().to_arrow();
        let marked = plain.fields().iter().zip(&table.columns).map(|(field, column)| match column.length_constraint {
            LengthConstraint::Digits(0) => {
                Arc::new(field.as_ref().clone().with_metadata([(WHOLE_SECONDS.into(), String::new())].into()))
            }
            _ => field.clone(),
        });
        let schema = Arc::new(ArrowSchema::new(marked.collect::<Fields>()));
        PlannerTable { table, schema }
    }
}

impl TableSource for PlannerTable {
    fn schema(&self) -> SchemaRef {
        self.schema.clone()
    }
}

/// The table that `plan` reads as a stream, if it is a scan.
pub fn scanned_table(plan: &LogicalPlan) -> Option<&CatalogTable> {
    let LogicalPlan::TableScan(scan) = plan else { return None };
    Some(&scan.source.downcast_ref::<PlannerTable>()?.table)
}
