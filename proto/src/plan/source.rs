//! The source operator and its watermarks.

use super::calc::passes;
use super::explain::{duration, field_names, in_names, projection};
use super::validate::{carries_op, columns, expression, nesting};
use super::*;
use crate::connector::{KafkaBoundedMode, KafkaTopics, SourceConnector, TableFormat};
use crate::expr::{BinaryOp, ExprKind};
use crate::schema::OP_COLUMN;
use std::fmt::Write;

/// The source operator of a plan. For each split it reads and decodes rows, evaluates computed columns, and generates watermarks.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Source {
    pub table: String,
    pub connector: SourceConnector,
    /// The format in which the source's rows are encoded. `None` for connectors that generate rows themselves (datagen, nexmark).
    pub format: Option<TableFormat>,
    /// The columns that the connector and format produce, pruned to those in use. METADATA columns follow the format's,
    /// and `_op` is last if the table is a changelog ([`Source::is_changelog`]).
    pub physical: Schema,
    /// METADATA columns: (position in `physical`, key), e.g. `file.path`.
    pub metadata: Vec<(usize, String)>,
    /// The source's output columns, including computed ones, as expressions over its physical columns. The row kind
    /// column `_op` stays last.
    pub project: Vec<Expr>,
    pub watermark: Option<WatermarkSpec>,
}

impl Source {
    /// Whether the table is a changelog, whose rows carry a row kind.
    pub fn is_changelog(&self) -> bool {
        self.connector.reads_changelog(self.format.as_ref())
    }

    /// Whether the table's event time is the time at which the worker has received or read each row.
    pub fn follows_clock(&self) -> bool {
        let Some(watermark) = &self.watermark else { return false };
        let mut time = &watermark.expr;
        if let ExprKind::Binary { op: BinaryOp::Sub, left, .. } = &time.kind {
            time = left;
        }

        // Modbus responses have no time of their own.
        let clock_key = if self.connector.name() == crate::connector::MODBUS { "timestamp" } else { "received-time" };
        match &time.kind {
            ExprKind::Column(column) => self.metadata.iter().any(|(at, key)| at == column && key == clock_key),
            ExprKind::Call { args, .. } => args.is_empty() && matches!(time.ty, DataType::TimestampLtz(_)),
            _ => false,
        }
    }

    /// Returns the columns that the format decodes, and the METADATA columns in schema order as (position, field, key).
    pub fn decoded_and_metadata(&self) -> (Schema, Vec<(usize, Field, String)>) {
        let mut decoded = Vec::new();
        let mut metadata = Vec::new();
        for (index, field) in self.physical.fields.iter().enumerate() {
            match self.metadata.iter().find(|(at, _)| *at == index) {
                Some((_, key)) => metadata.push((index, field.clone(), key.clone())),
                None => decoded.push(field.clone()),
            }
        }
        (Schema::new(decoded), metadata)
    }
}

/// A source's WATERMARK definition: a Timestamp or TimestampLtz expression over its `physical` columns. A split's
/// watermark is the maximum over the rows read, ignoring NULLs.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct WatermarkSpec {
    pub expr: Expr,
    /// A split without rows for this long becomes idle and stops holding back the others. `None`: never.
    pub idle_timeout_ms: Option<u64>,
    /// A timestamp that is more than this ahead of both the worker's clock and the other rows does not advance the
    /// watermark. `None`: no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_ahead_ms: Option<u64>,
    #[serde(default, skip_serializing_if = "WatermarkProgress::is_by_row")]
    pub progress: WatermarkProgress,
}

/// How the watermark of a bounded source advances. In an unbounded source it always advances by row.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum WatermarkProgress {
    /// With every row, following the watermark expression. Older rows that arrive afterwards are late.
    #[default]
    ByRow,
    /// The source scans ahead in its input, and advances the watermark only to a time after which no older rows follow.
    LookAhead,
    /// The watermark advances only at the end of the input.
    AtEnd,
}

impl WatermarkProgress {
    fn is_by_row(&self) -> bool {
        *self == WatermarkProgress::ByRow
    }
}

impl DescribeOperator for Source {
    fn facts(&self) -> OperatorProperties {
        let changes = if self.is_changelog() { OutputChangelogMode::Updates } else { OutputChangelogMode::None };
        OperatorProperties { changes, ..OperatorProperties::new(vec![]) }
    }

    fn output(&self, _: &[Schema]) -> Result<Vec<OutputColumn>, String> {
        nesting(&self.physical)?;
        let changelog = self.is_changelog();
        let behind_rows = self.metadata.len() + usize::from(changelog);
        let first_metadata = self.physical.len().saturating_sub(behind_rows);
        if self.metadata.iter().enumerate().any(|(i, (column, _))| *column != first_metadata + i) {
            return Err("metadata columns do not come after all other physical columns: a source must list them at \
                 the end"
                .into());
        }

        self.project.iter().try_for_each(|expr| expression(expr, &self.physical, "column"))?;
        if changelog {
            if !carries_op(&self.physical) {
                return Err(format!(
                    "the source is a changelog, but its columns are {}, which do not end with the row kind",
                    columns(&self.physical)
                ));
            }
            if !passes(&self.project, self.physical.len() - 1) {
                return Err(format!("the projection drops the column `{OP_COLUMN}` of a changelog"));
            }
        }

        if let Some(watermark) = &self.watermark {
            expression(&watermark.expr, &self.physical, "watermark")?;
            if !watermark.expr.ty.is_timestamp() {
                return Err(format!("the watermark is {}, not a timestamp", watermark.expr.ty));
            }
        }
        Ok(self.project.iter().map(|expr| OutputColumn::new(expr.ty.clone())).collect())
    }

    fn identity(&self) -> String {
        format!("source {}", self.table)
    }

    fn label(&self, _: &Schema) -> String {
        format!("Source({})", self.table)
    }

    fn text(&self, _: &[Schema], output: &Schema, given: Option<String>) -> String {
        let connector = match &self.connector {
            SourceConnector::Filesystem(files) => {
                let follow = if files.monitor_interval_ms.is_some() { ", following" } else { "" };
                format!("filesystem '{}'{follow}", files.path)
            }
            SourceConnector::Datagen(_) => "datagen".into(),
            SourceConnector::Nexmark(_) => "nexmark".into(),
            SourceConnector::Kafka(kafka) => {
                let topics = match &kafka.topics {
                    KafkaTopics::Names(names) => names.join(";"),
                    KafkaTopics::Pattern(pattern) => format!("/{pattern}/"),
                };
                let bounded = if kafka.bounded == KafkaBoundedMode::Unbounded { ", unbounded" } else { "" };
                format!("kafka topic={topics}{bounded}")
            }
            SourceConnector::Mqtt(mqtt) => format!("mqtt '{}'", mqtt.filters.join(";")),
            SourceConnector::Bridge(bridge) if bridge.listen.is_empty() => {
                return format!("Source({}, bridge '{}', select=[{}])", self.table, bridge.stream, field_names(output));
            }
            SourceConnector::Bridge(bridge) => format!("bridge '{}' on {}", bridge.stream, bridge.listen),
            SourceConnector::Described(source) => source.connector.text.clone(),
        };

        let connector = given.unwrap_or(connector);
        let format = self.format.as_ref().map(|format| format!(", {}", format.name())).unwrap_or_default();
        let mut text = format!("Source({}, {connector}{format}", self.table);
        let _ = write!(text, ", select=[{}]", projection(&self.project, &self.physical, output));
        if let Some(watermark) = &self.watermark {
            let _ = write!(text, ", watermark=[{}]", in_names(&watermark.expr, &self.physical));
            if let Some(idle) = watermark.idle_timeout_ms {
                let _ = write!(text, ", idle after {}", duration(idle as i64));
            }
        }
        text + ")"
    }

    fn expressions(&mut self) -> Vec<&mut Expr> {
        self.project.iter_mut().chain(self.watermark.as_mut().map(|watermark| &mut watermark.expr)).collect()
    }
}
