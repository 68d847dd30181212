//! The motion gate: while a camera's picture does not change, only one frame per interval passes.

use crate::image::RgbImage;

const COLUMNS: usize = 48;
const ROWS: usize = 27;

/// A picture has changed if the mean grey of at least `CHANGED_CELLS` cells differs by more than `CHANGED_GREY`.
const CHANGED_CELLS: usize = 3;
const CHANGED_GREY: u8 = 12;

/// The mean grey of each cell of a grid over an image.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MotionSignature(Vec<u8>);

impl MotionSignature {
    pub fn of(image: &RgbImage<'_>) -> MotionSignature {
        let span = |at: usize, cells: usize, length: usize| {
            let from = at * length / cells;
            from..((at + 1) * length / cells).max(from + 1)
        };
        let mut cells = Vec::with_capacity(COLUMNS * ROWS);
        let mut sums = vec![0u32; image.width * 3];

        for rows in (0..ROWS).map(|row| span(row, ROWS, image.height)) {
            sums.fill(0);
            for y in rows.clone() {
                sums.iter_mut().zip(image.row(y)).for_each(|(sum, value)| *sum += u32::from(*value));
            }
            for columns in (0..COLUMNS).map(|column| span(column, COLUMNS, image.width)) {
                let pixels = sums[columns.start * 3..columns.end * 3].as_chunks::<3>().0.iter();
                let luma: u64 = pixels.map(|sum| u64::from(77 * sum[0] + 150 * sum[1] + 29 * sum[2])).sum();
                cells.push((luma / (256 * columns.len() * rows.len()) as u64) as u8);
            }
        }
        MotionSignature(cells)
    }

    /// The greatest difference in the grey of a cell.
    pub(crate) fn measure_change(&self, other: &MotionSignature) -> u8 {
        self.0.iter().zip(&other.0).map(|(a, b)| a.abs_diff(*b)).max().unwrap_or(0)
    }

    fn differs_from(&self, other: &MotionSignature) -> bool {
        self.0.iter().zip(&other.0).filter(|(a, b)| a.abs_diff(**b) > CHANGED_GREY).count() >= CHANGED_CELLS
    }
}

/// Decides which frames of one camera become rows. Frames are compared with the last one that passed, so slow changes add up.
#[derive(Clone, Debug)]
pub struct MotionGate {
    still_interval_ms: u64,
    passed: Option<(i64, MotionSignature)>,
}

impl MotionGate {
    /// With an interval of 0, all frames pass.
    pub fn new(still_interval_ms: u64) -> MotionGate {
        MotionGate { still_interval_ms, passed: None }
    }

    pub fn passes(&mut self, image: &RgbImage<'_>, time_ms: i64) -> bool {
        if self.still_interval_ms == 0 {
            return true;
        }
        let signature = MotionSignature::of(image);
        let passes = self.passed.as_ref().is_none_or(|(passed_ms, passed)| {
            time_ms.abs_diff(*passed_ms) >= self.still_interval_ms || signature.differs_from(passed)
        });
        if passes {
            self.passed = Some((time_ms, signature));
        }
        passes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A grey image whose first `bright` cells are white.
    fn frame(grey: u8, bright: usize) -> RgbImage<'static> {
        RgbImage::new(
            COLUMNS,
            ROWS,
            (0..COLUMNS * ROWS).flat_map(|at| [if at < bright { 255 } else { grey }; 3]).collect(),
        )
    }

    #[test]
    fn still_picture_passes_once_per_interval_and_motion_at_once() {
        let mut gate = MotionGate::new(1_000);
        let frames = [(90, 0), (91, 2), (99, 0), (90, 1), (90, 0), (90, 0), (90, 3), (90, 3), (98, 3), (106, 3)];
        let passed = (0..)
            .step_by(200)
            .zip(frames)
            .filter(|(time_ms, (grey, bright))| gate.passes(&frame(*grey, *bright), *time_ms));
        assert_eq!(passed.map(|(time_ms, _)| time_ms).collect::<Vec<i64>>(), [0, 1_000, 1_200, 1_800]);
        assert!(gate.passes(&RgbImage::new(1, 1, vec![0; 3]), 1_900), "smaller than the grid");
    }
}
