//! Warns if TO_TIMESTAMP_LTZ seems to be given epoch seconds for milliseconds, or the reverse.

use crate::expr::decimal;
use crate::expr::value::{ColumnOrConstant, Kernel, longs};
use arrow_array::{Decimal128Array, Float32Array, Float64Array};
use ef_proto::schema::DataType;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};

/// From 2001-01-01 to 2100-01-01.
const PLAUSIBLE_SECONDS: Range<i64> = 978_307_200..4_102_444_800;

/// Makes `kernel` warn at most once. Only the first non-NULL value of each batch is checked, to save time per row.
pub(super) fn add_unit_check(kernel: Kernel, argument_type: DataType, expects_seconds: bool) -> Kernel {
    let has_warned = AtomicBool::new(false);
    Box::new(move |args, rows| {
        if let Some(epoch) = read_first_value(&args[0], &argument_type, rows)
            && let Some(warning) = describe_wrong_unit(epoch, expects_seconds)
            && !has_warned.swap(true, Ordering::Relaxed)
        {
            tracing::warn!("{warning}");
        }
        kernel(args, rows)
    })
}

fn read_first_value(values: &ColumnOrConstant, ty: &DataType, rows: usize) -> Option<i64> {
    match ty {
        DataType::Float64 => {
            let cells = values.cells::<Float64Array>();
            (0..rows).find_map(|row| cells.get(row)).map(|value| value as i64)
        }
        DataType::Float32 => {
            let cells = values.cells::<Float32Array>();
            (0..rows).find_map(|row| cells.get(row)).map(|value| value as i64)
        }
        DataType::Decimal { scale, .. } => {
            let cells = values.cells::<Decimal128Array>();
            let power = decimal::POWERS[(*scale).clamp(0, 38) as usize];
            i64::try_from((0..rows).find_map(|row| cells.get(row))? / power).ok()
        }
        integer => {
            let cells = longs(values, integer).ok()?;
            (0..rows).find_map(|row| cells.get(row))
        }
    }
}

/// The text leaves out the value, because logs may leave a site that its rows must not.
fn describe_wrong_unit(epoch: i64, expects_seconds: bool) -> Option<&'static str> {
    if expects_seconds {
        // In a session time zone, the planner turns FROM_UNIXTIME into this call.
        PLAUSIBLE_SECONDS.contains(&(epoch / 1000)).then_some(
            "TO_TIMESTAMP_LTZ(n, 0) or FROM_UNIXTIME(n) expects seconds, but a value looks like epoch milliseconds \
             and gives NULL; for milliseconds, write TO_TIMESTAMP_LTZ(n, 3) or FROM_UNIXTIME(n / 1000)",
        )
    } else {
        PLAUSIBLE_SECONDS.contains(&epoch).then_some(
            "TO_TIMESTAMP_LTZ(n, 3) expects milliseconds, but a value looks like epoch seconds and gives a date in \
             1970; for seconds, write TO_TIMESTAMP_LTZ(n, 0)",
        )
    }
}
