//! Models whose ARRAY input has an open axis, such as a sequence of any length. Each shape that arrives gets its own plans.

use super::{ModelPredictions, ModelRunner};
use crate::error::{Error, ErrorContext, Result};
use crate::model::arrays;
use crate::model::graph::ModelGraph;
use crate::model::inputs::declared_shape;
use arrow_array::{Array, ArrayRef, UInt32Array};
use ef_columns::select::interleave;
use ef_columns::sync::lock;
use ef_proto::plan::ModelSpec;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

/// The plans of this many shapes are kept. Each has a copy of the weights.
const SHAPES_MAX: usize = 4;

/// The lengths with which an open axis is tried when the model is checked. A convolution needs a minimum length.
const TRIAL_LENGTHS: [usize; 4] = [16, 128, 1024, 1];

/// A shape with its runner, or the reason why the graph does not take it.
type CompiledShape = (Vec<usize>, Result<Arc<ModelRunner>>);

/// A graph that is compiled for the shapes of the arrays that it gets.
pub struct OpenAxes {
    graph: ModelGraph,
    model: ModelSpec,
    /// The input's axes after the batch axis.
    axes: Vec<Option<usize>>,
    /// The most recently used shape is last.
    compiled: Mutex<Vec<CompiledShape>>,
}

impl OpenAxes {
    /// The axes of the graph's only input, if the arrays decide their lengths.
    pub fn of(model: &ModelSpec, graph: &ModelGraph) -> Option<Vec<Option<usize>>> {
        let ([port], [column], None) = (&graph.inputs[..], &model.inputs.fields[..], declared_shape(model)) else {
            return None;
        };
        let axes = port.shape.as_ref()?.get(1..)?;
        let (depth, _) = arrays::depth(&column.ty);
        let open = axes.iter().filter(|axis| axis.is_none()).count();
        (depth == 1 && open == 1 || depth == axes.len() && open > 0).then(|| axes.to_vec())
    }

    /// Returns a runner for the first trial shape that the graph takes, which passes each row to the runner of its shape.
    pub fn runner(
        model: &ModelSpec,
        graph: ModelGraph,
        axes: Vec<Option<usize>>,
    ) -> std::result::Result<ModelRunner, String> {
        let single_rows = ModelSpec { batch_rows: 1, ..model.clone() };
        let try_length = |length: usize| {
            let shape: Vec<usize> = axes.iter().map(|axis| axis.unwrap_or(length)).collect();
            ModelRunner::of_shape(&single_rows, &graph, false, Some(&shape))
        };
        let mut runner = try_length(TRIAL_LENGTHS[0]).or_else(|error| {
            let other = TRIAL_LENGTHS[1..].iter().find_map(|length| try_length(*length).ok());
            other.ok_or_else(|| {
                format!("{error}; if the graph needs certain lengths for its open axes, set 'onnx.shape'")
            })
        })?;

        runner.open = Some(Box::new(OpenAxes { graph, model: model.clone(), axes, compiled: Mutex::default() }));
        Ok(runner)
    }

    /// The runner for arrays of this shape. A flat array fills the one open axis.
    fn compiled(&self, found: Option<&[usize]>) -> Result<Arc<ModelRunner>> {
        let fixed = self.axes.iter().flatten().fold(1, |all: usize, axis| all.saturating_mul(*axis));
        let shape = match found {
            Some([length]) if length.is_multiple_of(fixed) => {
                self.axes.iter().map(|axis| axis.unwrap_or(length / fixed)).collect()
            }
            other => other.unwrap_or_default().to_vec(),
        };

        let wrong =
            |what: String| Error::invalid(format!("model `{}`: {} {what}", self.model.name, arrays::shown(found)));
        if !arrays::fits(&self.axes, &shape) || shape.contains(&0) {
            return Err(wrong(format!("does not fit the model input {}", self.graph.inputs[0].shown())));
        }

        let mut compiled = lock(&self.compiled);
        let runner = match compiled.iter().position(|(known, _)| *known == shape) {
            Some(at) => compiled.remove(at).1,
            None => super::caught(|| ModelRunner::of_shape(&self.model, &self.graph, false, Some(&shape)))
                .map(Arc::new)
                .map_err(|error| wrong(format!("cannot be scored: {error}"))),
        };

        if compiled.len() == SHAPES_MAX {
            drop(compiled.remove(0));
        }

        compiled.push((shape, runner.clone()));
        runner
    }

    /// Scores the rows of each shape together. `owner` is the runner that has this graph.
    pub fn predict(&self, owner: &ModelRunner, args: &[ArrayRef]) -> Result<ModelPredictions> {
        let column = &args[0];
        let valid = owner.layout.scorable(args);
        let failed = || "a model's rows by shape".to_string();
        let mut by_shape = BTreeMap::<Option<Vec<usize>>, Vec<u32>>::new();
        let mut shape = Vec::new();
        for row in (0..column.len()).filter(|row| valid.as_ref().is_none_or(|valid| valid.is_valid(*row))) {
            by_shape.entry(arrays::shape(column, row, &mut shape).then(|| shape.clone())).or_default().push(row as u32);
        }

        let skipped = valid.map_or(0, |valid| valid.null_count());
        let mut all = ModelPredictions { columns: Vec::new(), skipped, failed: 0, error: None };
        // Each row's position in `parts`, whose first has one row of NULLs.
        let mut parts = vec![owner.nulls(1)];
        let mut positions = vec![(0, 0); column.len()];

        for (shape, rows) in by_shape {
            let taken = ef_columns::select::take(column, &UInt32Array::from(rows.clone())).internal(failed)?;
            match self.compiled(shape.as_deref()).and_then(|runner| runner.predict_or_null(&[taken], rows.len())) {
                Ok(part) => {
                    rows.iter().enumerate().for_each(|(at, row)| positions[*row as usize] = (parts.len(), at));
                    (all.failed, all.error) = (all.failed + part.failed, all.error.or(part.error));
                    parts.push(part.columns);
                }
                Err(error) if crate::model::device_error::is_device_error(&error) => return Err(error),
                Err(error) => (all.failed, all.error) = (all.failed + rows.len(), all.error.or(Some(error))),
            }
        }

        let column = |at: usize| interleave(&Vec::from_iter(parts.iter().map(|part| part[at].as_ref())), &positions);
        let columns = (0..parts[0].len()).map(column).collect::<std::result::Result<_, _>>().internal(failed)?;
        Ok(ModelPredictions { columns, ..all })
    }
}
