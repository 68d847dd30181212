//! Measures how far the times of a sample are out of order, and suggests a watermark.

use arrow_array::{Array, RecordBatch};
use ef_connectors::sample::{SampledTable, SuggestedWatermark};
use ef_proto::schema::DataType;

/// A column with more disorder is not the time of its rows, but something like a due date.
const DISORDER_MS_MAX: u64 = 86_400_000;

struct TimeColumn {
    index: usize,
    name: String,
    ticks_per_ms: i64,
    /// The latest time in the current partition.
    latest_ms: Option<i64>,
    disorder_ms: u64,
    has_advanced: bool,
}

/// Tracks the timestamp columns that have had a value in every row.
pub(super) struct DisorderMeter {
    columns: Vec<TimeColumn>,
}

impl DisorderMeter {
    pub fn new(table: &SampledTable) -> DisorderMeter {
        let columns = table.build_schema().fields.into_iter().enumerate().filter_map(|(index, field)| {
            let (DataType::Timestamp(unit) | DataType::TimestampLtz(unit)) = field.ty else { return None };
            let ticks_per_ms = unit.per_milli();
            Some(TimeColumn {
                index,
                name: field.name,
                ticks_per_ms,
                latest_ms: None,
                disorder_ms: 0,
                has_advanced: false,
            })
        });
        DisorderMeter { columns: columns.collect() }
    }

    /// Starts a file or a Kafka partition, which has its own watermark.
    pub fn start_partition(&mut self) {
        self.columns.iter_mut().for_each(|column| column.latest_ms = None);
    }

    pub fn observe_batch(&mut self, batch: &RecordBatch) {
        self.columns.retain(|column| batch.column(column.index).null_count() == 0);

        for column in &mut self.columns {
            let times = batch.column(column.index).to_data();
            for ticks in &times.buffer::<i64>(0)[..times.len()] {
                let time_ms = ticks.div_euclid(column.ticks_per_ms);
                let latest_ms = column.latest_ms.unwrap_or(time_ms);

                column.has_advanced |= time_ms > latest_ms;
                column.disorder_ms = column.disorder_ms.max(latest_ms.max(time_ms).abs_diff(time_ms));
                column.latest_ms = Some(latest_ms.max(time_ms));
            }
        }
    }

    /// Chooses the first column that advances. The delay is twice its disorder, because the sample may not have the worst case.
    pub fn suggest_watermark(&self) -> Option<SuggestedWatermark> {
        let ordered = self.columns.iter().filter(|column| column.disorder_ms <= DISORDER_MS_MAX);
        let column = ordered.min_by_key(|column| !column.has_advanced)?;

        let comment = match column.disorder_ms {
            0 => "the sample is in order".into(),
            disorder_ms => format!("the sample is out of order by up to {} s", disorder_ms as f64 / 1e3),
        };
        let delay_seconds = (2 * column.disorder_ms).div_ceil(1_000).max(1);
        Some(SuggestedWatermark { column: column.name.clone(), delay_seconds, comment })
    }
}
