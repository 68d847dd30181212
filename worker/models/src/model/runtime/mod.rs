//! The interface of the libraries that run a model's graph: the built-in interpreter, tract, ONNX Runtime and LiteRT. The
//! last two are shared libraries that are loaded when a model first needs them.

#[cfg(feature = "vision")]
mod engine_cache;
#[cfg(feature = "vision")]
mod library;
#[cfg(feature = "vision")]
pub mod litert;
#[cfg(feature = "vision")]
pub mod onnxruntime;
#[cfg(feature = "vision")]
mod pool;
#[cfg(feature = "vision")]
pub mod providers;

use super::interpreter::GraphInterpreter;
use super::tensor::Tensor;
use std::sync::Arc;

/// A library that has read a model.
pub trait InferenceRuntime: Send + Sync {
    /// Compiles the model for inputs like `sample`, or for any number of rows. Also returns the outputs for `sample`.
    fn compile(&self, sample: &[Tensor], takes_any_rows: bool) -> Result<(InferencePlan, Vec<Tensor>), String>;
}

/// A model that is ready to run. Several threads may run it at once, and each call uses only the calling thread.
pub trait InferenceSession: std::any::Any + Send + Sync {
    /// Computes the graph's outputs. `is_test`: the rows are made up, so an unknown category in them is no error.
    fn run(&self, inputs: Vec<Tensor>, is_test: bool) -> Result<Vec<Tensor>, String>;

    /// Whether a call has failed because of the device, and not because of the rows that `inputs` builds again.
    fn is_device_at_fault(&self, _inputs: &dyn Fn() -> Vec<Tensor>) -> bool {
        false
    }

    /// The library and the device, for users.
    fn description(&self) -> String;
}

/// A shared model that is compiled for specific input shapes.
pub type InferencePlan = Arc<dyn InferenceSession>;

/// A session that takes any shapes needs no compilation.
impl<S: InferenceSession> InferenceRuntime for Arc<S> {
    fn compile(&self, sample: &[Tensor], _: bool) -> Result<(InferencePlan, Vec<Tensor>), String> {
        let outputs =
            self.run(sample.to_vec(), true).map_err(|error| format!("a test run on a row of zeros failed: {error}"))?;
        Ok((self.clone(), outputs))
    }
}

impl InferenceSession for GraphInterpreter {
    fn run(&self, inputs: Vec<Tensor>, is_test: bool) -> Result<Vec<Tensor>, String> {
        GraphInterpreter::run(self, inputs, is_test)
    }

    fn description(&self) -> String {
        "built-in interpreter".into()
    }
}

/// Converts the values of an input to the 8-bit integers that the graph declares.
#[cfg(any(feature = "onnx", feature = "vision"))]
pub fn narrowed<T: TryFrom<i32>>(values: &[i32]) -> Result<Vec<T>, String> {
    let narrow =
        |value: &i32| T::try_from(*value).map_err(|_| format!("{value} is out of range for an input of 8 bits"));
    values.iter().map(narrow).collect()
}
