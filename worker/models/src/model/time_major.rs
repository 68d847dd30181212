//! Graphs whose input has time as its first axis and the batch as its second, such as PyTorch's `nn.LSTM` without `batch_first`.
//!
//! A batch of one row has the same values in either order. So such a graph is presented as an ordinary one that takes one row per
//! call, and only the shapes of its tensors are changed.

use super::arrays;
use super::graph::ModelGraph;
use super::inputs::declared_shape;
use super::runtime::{InferencePlan, InferenceRuntime, InferenceSession};
use super::tensor::Tensor;
use ef_proto::plan::ModelSpec;
use std::sync::Arc;

/// Puts the batch axis first, if the graph and the declared ARRAY show that it is second.
pub fn with_batch_first(mut graph: ModelGraph, model: &ModelSpec) -> ModelGraph {
    let ([port], [column]) = (&mut graph.inputs[..], &model.inputs.fields[..]) else { return graph };
    let Some(all @ [time, batch @ (None | Some(1)), _, ..]) = port.shape.as_deref() else { return graph };
    let axes = [&[*time], &all[2..]].concat();
    let is_time_major = match declared_shape(model) {
        Some(shape) => {
            arrays::fits(&axes, &shape) && (graph.is_recurrent_over_first_axis || !arrays::fits(&all[1..], &shape))
        }
        None if arrays::depth(&column.ty).0 != axes.len() || *time == Some(1) => false,
        None => graph.is_recurrent_over_first_axis || time.is_some() && batch.is_some(),
    };

    if is_time_major {
        port.shape = Some([&[Some(1)], &axes[..]].concat());
        graph.mixes_rows = true;
        graph.runtimes = graph.runtimes.into_iter().map(|runtime| Box::new(TimeMajor(runtime)) as _).collect();
    }
    graph
}

struct TimeMajor<T>(T);

fn time_first(mut inputs: Vec<Tensor>) -> Vec<Tensor> {
    inputs.iter_mut().for_each(|input| input.shape.swap(0, 1));
    inputs
}

fn as_one_row(outputs: Vec<Tensor>) -> Vec<Tensor> {
    outputs.into_iter().map(|output| Tensor::new(vec![1, output.values.len()], output.values)).collect()
}

impl InferenceRuntime for TimeMajor<Box<dyn InferenceRuntime>> {
    fn compile(&self, sample: &[Tensor], _: bool) -> Result<(InferencePlan, Vec<Tensor>), String> {
        let (plan, outputs) = self.0.compile(&time_first(sample.to_vec()), false)?;
        Ok((Arc::new(TimeMajor(plan)), as_one_row(outputs)))
    }
}

impl InferenceSession for TimeMajor<InferencePlan> {
    fn run(&self, inputs: Vec<Tensor>, is_test: bool) -> Result<Vec<Tensor>, String> {
        self.0.run(time_first(inputs), is_test).map(as_one_row)
    }

    fn description(&self) -> String {
        self.0.description()
    }
}
