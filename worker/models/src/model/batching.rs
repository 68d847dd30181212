//! Decides how many rows a model scores per call, so that a row's result never depends on the other rows of its batch.
//!
//! Some graphs mix rows: they quantize or normalize over the whole batch, or take the first axis for time. Others work only
//! for the batch size of their export. So a graph gets batches only if it gives sample rows the same results in a batch as
//! alone. A batch of a fixed size is filled up with copies of its last row.

use super::graph::ModelGraph;
use super::runtime::InferencePlan;
use super::tensor::Tensor;

/// The number of sample rows.
const SAMPLE_ROWS: usize = 5;

/// The size of the plan for small batches, so that a window of ten rows does not cost as much as a thousand.
const SMALL_BATCH_ROWS: usize = 32;

/// The most input values in a batch. A network's inner tensors are much larger, and wide rows gain nothing from batches.
const BATCH_VALUES_MAX: usize = 1 << 20;

/// An inference plan, and the batches that it takes.
pub struct BatchPlan {
    pub plan: InferencePlan,
    /// The most rows that one call scores.
    pub rows_max: usize,
    /// The number of rows that each call must have, if the plan does not take any number.
    size: Option<usize>,
}

impl BatchPlan {
    /// Compiles the plan that scores one row per call. Also returns its outputs for a row of zeros, as if the batch had one row.
    pub fn single(graph: &ModelGraph, shapes: &[Vec<usize>]) -> Result<(BatchPlan, Vec<Tensor>), String> {
        let size = graph.fixed_rows().unwrap_or(1);
        let (plan, outputs) = graph.plan(Some(size), shapes)?;
        let first_row = |tensor| with_row_axis(tensor, size).first_row(size);
        Ok((BatchPlan { plan, rows_max: 1, size: Some(size) }, outputs.into_iter().map(first_row).collect()))
    }

    /// Returns the plans for batches of up to `rows_max` rows, the smallest first; `self` is the plan for single rows.
    /// `outputs` are the graph's outputs that the job uses. `is_large` avoids a copy of the weights per batch size.
    pub fn with_batches(
        self,
        graph: &ModelGraph,
        shapes: &[Vec<usize>],
        outputs: &[usize],
        rows_max: usize,
        is_large: bool,
    ) -> Vec<BatchPlan> {
        let row_values: usize = shapes.iter().map(|shape| shape.iter().product::<usize>()).sum();
        let rows_max = rows_max.min(BATCH_VALUES_MAX / row_values.max(1));
        if rows_max <= 1 || graph.mixes_rows {
            return vec![self];
        }

        let compile = |size: Option<usize>| {
            let (plan, _) = graph.plan(size, shapes).ok()?;
            Some(BatchPlan { plan, rows_max: size.unwrap_or(rows_max).min(rows_max), size })
        };
        let agrees = |batch: &BatchPlan| self.agrees_with(batch, graph, shapes, outputs);
        let fixed = graph.fixed_rows();
        let takes_full_batch = |any: &BatchPlan| {
            graph.sample_rows(shapes, &vec![0; any.rows_max]).is_ok_and(|zeros| any.plan.run(zeros, true).is_ok())
        };

        if (graph.is_interpreted() || (is_large || graph.is_shared_library) && fixed.is_none())
            && let Some(mut any) = compile(None).filter(agrees)
        {
            // The tensors of a wide graph may exceed the memory limits in a full batch.
            loop {
                if takes_full_batch(&any) {
                    return vec![any];
                }
                any.rows_max /= 4;
                if any.rows_max <= SMALL_BATCH_ROWS {
                    break;
                }
            }
        }

        if let Some(size) = fixed {
            let full = BatchPlan { plan: self.plan.clone(), rows_max: size.min(rows_max), size: fixed };
            return vec![if size > 1 && agrees(&full) { full } else { self }];
        }

        let small = compile(Some(rows_max.min(SMALL_BATCH_ROWS))).filter(agrees);
        let full = (small.is_some() && rows_max > SMALL_BATCH_ROWS).then(|| compile(Some(rows_max))).flatten();
        [Some(self), small, full].into_iter().flatten().collect()
    }

    /// Returns `rows`, followed by as many copies of the last one as the plan needs.
    pub fn padded(&self, rows: &[usize]) -> Vec<usize> {
        let mut padded = rows.to_vec();
        padded.resize(self.size.unwrap_or(rows.len()), rows[rows.len() - 1]);
        padded
    }

    /// Runs the graph on `size` rows.
    pub fn run(&self, inputs: Vec<Tensor>, size: usize, is_test: bool) -> Result<Vec<Tensor>, String> {
        Ok(self.plan.run(inputs, is_test)?.into_iter().map(|tensor| with_row_axis(tensor, size)).collect())
    }

    /// Whether sample rows get the same `outputs` from this plan for single rows as they get together from `batch`.
    fn agrees_with(&self, batch: &BatchPlan, graph: &ModelGraph, shapes: &[Vec<usize>], outputs: &[usize]) -> bool {
        // The values of each output for these sample rows, or None if the graph fails or returns another number of rows.
        let score = |plan: &BatchPlan, rows: &[usize]| -> Option<Vec<Tensor>> {
            let padded = plan.padded(rows);
            let found = plan.run(graph.sample_rows(shapes, &padded).ok()?, padded.len(), true).ok()?;
            let output = |at: &usize| {
                let tensor = found.get(*at).filter(|tensor| tensor.shape.first() == Some(&padded.len()))?;
                let count = rows.len() * tensor.width();
                Some(Tensor::new(vec![count], tensor.values.pick(&Vec::from_iter(0..count))))
            };
            outputs.iter().map(output).collect()
        };

        let count = SAMPLE_ROWS.min(batch.rows_max);
        // A graph may reject made-up values, for example as indexes. Then only the row of zeros remains.
        for rows in [Vec::from_iter(1..=count), vec![0; count]] {
            let Some(alone) = rows.iter().map(|row| score(self, &[*row])).collect::<Option<Vec<_>>>() else { continue };
            let Some(together) = score(batch, &rows) else { return false };
            return together.iter().enumerate().all(|(output, together)| {
                let mut joined = together.values.pick(&[]);
                alone.iter().all(|row| joined.append(&row[output].values).is_some())
                    && match (joined.float64(), together.values.float64()) {
                        (Some(alone), Some(together)) => are_close(&alone, &together),
                        _ => joined == together.values,
                    }
            });
        }
        false
    }
}

/// Restores the row axis of an output that the graph has squeezed to a scalar, or has flattened into one column, as skl2onnx
/// does for a network with several targets.
fn with_row_axis(mut tensor: Tensor, rows: usize) -> Tensor {
    let count = tensor.values.len();
    if tensor.shape.first() != Some(&rows) && tensor.width() == 1 && count.is_multiple_of(rows) {
        tensor.shape = vec![rows, count / rows];
    }
    tensor
}

/// Whether two results differ by no more than the rounding of different kernels explains.
fn are_close(left: &[f64], right: &[f64]) -> bool {
    let scale = left.iter().filter(|value| value.is_finite()).fold(1e-2, |scale, value| value.abs().max(scale));
    let is_close = |(a, b): (&f64, &f64)| a == b || (a - b).abs() <= 1e-4 * scale || a.is_nan() && b.is_nan();
    left.len() == right.len() && left.iter().zip(right).all(is_close)
}
