//! A loaded model graph, whichever engine runs it. `engine` reads it from a file.

use super::graph_input::ModelGraphInput;
use super::runtime::{InferencePlan, InferenceRuntime};
use super::tensor::{INPUT_VALUES_MAX, Tensor, TensorElementType, TensorValues, value_count, value_count_within};

/// A parsed and validated ONNX model, with at least one inference engine that can run it.
pub struct ModelGraph {
    /// The runtimes that can run the graph, the fastest first.
    pub runtimes: Vec<Box<dyn InferenceRuntime>>,
    pub(super) is_interpreted: bool,
    /// The runtime is ONNX Runtime or LiteRT, where one compiled model serves all batch sizes.
    pub is_shared_library: bool,
    pub inputs: Vec<ModelGraphInput>,
    /// Names of the outputs, in the file's order.
    pub outputs: Vec<String>,
    /// An operator is known to compute over all rows of a batch.
    pub mixes_rows: bool,
    /// The first output is a softmax or its logarithm, so its columns are classes.
    pub ends_in_softmax: bool,
    /// A recurrent layer takes the first axis of the first input for time.
    pub is_recurrent_over_first_axis: bool,
}

impl ModelGraph {
    /// Whether only the interpreter runs the graph, so that a plan costs nothing and takes any number of rows.
    pub fn is_interpreted(&self) -> bool {
        self.is_interpreted
    }

    /// The number of rows per call, if the graph's inputs declare one.
    pub fn fixed_rows(&self) -> Option<usize> {
        self.inputs.iter().find_map(|input| *input.shape.as_ref()?.first()?)
    }

    /// Compiles the graph for `rows` rows, or for any number if None, and returns the plan with its outputs for rows of
    /// zeros. `shapes` are the input shapes without the row axis.
    pub fn plan(
        &self,
        rows: Option<usize>,
        shapes: &[Vec<usize>],
    ) -> std::result::Result<(InferencePlan, Vec<Tensor>), String> {
        let count = value_count(&[rows.unwrap_or(2)]).map_err(|error| format!("the graph's batch {error}"))?;
        let zeros = self.sample_rows(shapes, &vec![0; count])?;
        let mut compiled = Err("no engine can run the graph".to_string());
        for runtime in &self.runtimes {
            compiled = compiled.or_else(|_| runtime.compile(&zeros, rows.is_none()));
        }
        compiled
    }

    /// Makes up inputs for test runs. Each number in `rows` always gives the same row; 0 gives zeros.
    pub fn sample_rows(&self, shapes: &[Vec<usize>], rows: &[usize]) -> std::result::Result<Vec<Tensor>, String> {
        let mut values_left = INPUT_VALUES_MAX;
        let tensor = |(input, shape): (&ModelGraphInput, &Vec<usize>)| {
            let shape = [&[rows.len()], &shape[..]].concat();
            let count =
                value_count_within(&shape, values_left).map_err(|error| format!("input {} {error}", input.shown()))?;
            values_left -= count;

            let width = count / rows.len();
            let value = |at: usize| match (rows[at / width], at % width) {
                (row, column) if input.kind.is_float() => {
                    row as f64 * ((row * 7 + column * 5) % 13) as f64 / 8.0 - row as f64 / 2.0
                }
                (row, column) => (row * (column + 1) % 2) as f64,
            };

            match input.kind {
                TensorElementType::Other(_) => {
                    Err(format!("input {} has an unsupported type; export it as 32-bit floats", input.shown()))
                }
                TensorElementType::Text => Ok(Tensor::new(shape, TensorValues::zeros(input.kind, count))),
                kind => Ok(Tensor::of_numbers(shape, kind, (0..count).map(value).collect())),
            }
        };
        self.inputs.iter().zip(shapes).map(tensor).collect()
    }
}
