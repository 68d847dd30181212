//! Predicts the memory of a graph's tensors from their shapes, before tract allocates any. tract's own analysis evaluates
//! every node whose inputs are constants, whatever the size of the result.
//!
//! The prediction misses subgraphs, shapes that depend on the rows, a `Range` beyond 32 bits, and the kernels' buffers. The
//! child process of `trial` limits those.

use tract_onnx::prelude::*;
use tract_onnx::tract_core::optim::CONST_FOLD_MEM_BUDGET;
use tract_onnx::tract_hir::internal::*;

/// The tensors of one call may take this much memory at the same time, plus `WEIGHT_BYTES` for each value of the graph's
/// constants, which may be converted or transposed.
const LIVE_BYTES_MAX: usize = 256 << 20;
const WEIGHT_BYTES: usize = 8;

/// Why a graph cannot run. The error quotes the node's name, as tract's errors do.
pub enum ShapeFault {
    /// The node's outputs take the graph above this many bytes.
    TooLarge(TractError, usize),
    /// The types or shapes of the node's inputs do not fit its operator.
    Misfit(TractError),
}

/// Infers the shapes of all tensors in the order of the file. The last `weight_inputs` inputs stand for constants.
pub fn check(mut model: InferenceModel, weight_inputs: usize) -> Result<(), ShapeFault> {
    let count = model.nodes.len();
    let weights = model.inputs.len() - weight_inputs..model.inputs.len();
    let mut live_bytes = 0usize;
    let mut limit = LIVE_BYTES_MAX;

    // For each node: whether its outputs are known when the graph is compiled, and the bytes that are freed after it.
    let mut is_constant = vec![false; count];
    let mut freed_bytes = vec![0usize; count];
    for id in 0..count {
        let name = format!("node \"{}\"", model.node(id).name);
        let read_bytes = infer(&mut model, id).map_err(|error| ShapeFault::Misfit(error.context(name.clone())))?;
        let node = model.node(id);
        let facts = || node.outputs.iter().map(|output| &output.fact);
        let has_values = facts().all(|fact| fact.value.is_concrete());
        if node.inputs.is_empty() && (has_values || weights.contains(&id)) {
            is_constant[id] = true;
            limit = limit
                .saturating_add(facts().filter_map(values).fold(0, usize::saturating_add).saturating_mul(WEIGHT_BYTES));
            continue;
        }

        is_constant[id] = has_values || !node.inputs.is_empty() && node.inputs.iter().all(|it| is_constant[it.node]);
        for output in &node.outputs {
            let bytes = bytes(&output.fact).unwrap_or(0);
            live_bytes = live_bytes.saturating_add(bytes);
            // tract keeps a constant that it has computed from smaller ones.
            let is_kept = is_constant[id] && bytes > read_bytes;
            if let Some(last) = output.successors.iter().map(|it| it.node).max().filter(|_| !is_kept) {
                freed_bytes[last] = freed_bytes[last].saturating_add(bytes);
            }
        }

        if live_bytes > limit {
            return Err(ShapeFault::TooLarge(format_err!("{name}"), limit));
        }
        live_bytes -= freed_bytes[id];
    }
    Ok(())
}

/// Sets the types and shapes of a node's outputs, and their values if they are small constants. Returns the bytes of its inputs.
fn infer(model: &mut InferenceModel, id: usize) -> TractResult<usize> {
    let inputs: TVec<InferenceFact> = model.node_input_facts(id)?.into_iter().cloned().collect();
    let node = model.node_mut(id);
    let declared = node.outputs.iter().map(|output| &output.fact).collect();
    let (_, mut outputs, _) = node.op.infer_facts(inputs.iter().collect(), declared, tvec![])?;
    let is_small = |fact: &InferenceFact| bytes(fact).is_some_and(|bytes| bytes as u64 <= CONST_FOLD_MEM_BUDGET);
    if !inputs.is_empty() && inputs.iter().all(|input| input.value.is_concrete()) && outputs.iter().all(is_small) {
        outputs = node.op.infer(inputs.iter().collect(), outputs.iter().collect(), tvec![])?.1;
    }

    // For lengths that cannot be broadcast, tract returns an expression instead of an error.
    let is_number = |dim: &TDim| matches!(dim, TDim::Val(_));
    let misfits = |dim: TDim| matches!(dim, TDim::Broadcast(lengths) if lengths.iter().all(is_number));
    ensure!(!outputs.iter().flat_map(|fact| fact.shape.dims()).filter_map(|dim| dim.concretize()).any(misfits));
    node.outputs.iter_mut().zip(outputs).for_each(|(output, fact)| output.fact = fact);
    Ok(inputs.iter().filter_map(bytes).fold(0, usize::saturating_add))
}

/// The number of values in a tensor. None if its shape is unknown.
fn values(fact: &InferenceFact) -> Option<usize> {
    Some(fact.shape.as_concrete_finite().ok()??.into_iter().fold(1, usize::saturating_mul))
}

fn bytes(fact: &InferenceFact) -> Option<usize> {
    Some(values(fact)?.saturating_mul(fact.datum_type.concretize().map_or(4, |it| it.size_of())))
}
