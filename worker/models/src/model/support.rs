//! Rejects graphs that no built-in engine computes correctly, or that refer to other files.

use super::onnx;

/// ONNX operators that the tract library miscomputes or cannot load, each with the alternative to suggest in the error.
const REFUSED: [(&str, &str); 5] = [
    ("QLinearAdd", "export the model without quantising additions"),
    ("QLinearSoftmax", "export the model with Softmax in floats, not quantised"),
    ("DictVectorizer", "export the model with one input per column"),
    ("StringNormalizer", "export the model without its text vectorizer, and compute the features in SQL"),
    ("TfIdfVectorizer", "export the model without its text vectorizer, and compute the features in SQL"),
];

/// Ends the remedy for an operator that tract cannot run.
pub const OTHER_RUNTIME: &str = if cfg!(feature = "vision") { "; or set 'runtime' = 'onnxruntime'" } else { "" };

/// Refuses a tensor in another file, which a runtime would read from the worker's disk.
pub fn refuse_external_data(graph: &onnx::OnnxGraph) -> std::result::Result<(), String> {
    let attributes = || graph.node.iter().flat_map(|node| &node.attribute);
    let mut tensors = graph.initializer.iter().chain(attributes().filter_map(|attribute| attribute.t.as_deref()));
    if let Some(tensor) = tensors.find(|tensor| tensor.data_location == 1) {
        return Err(format!(
            "keeps the tensor `{}` in another file; register the model with `efctl model register`, which \
             embeds that file",
            tensor.name
        ));
    }
    attributes().flat_map(|attribute| attribute.g.iter().chain(&attribute.graphs)).try_for_each(refuse_external_data)
}

/// Returns an error for the first part of the graph that neither the interpreter nor tract supports.
pub fn refuse(graph: &onnx::OnnxGraph) -> std::result::Result<(), String> {
    refuse_external_data(graph)?;
    for node in &graph.node {
        let op = node.op_type.as_str();
        if let Some((_, instead)) = REFUSED.iter().find(|(name, _)| *name == op) {
            // The input of a DictVectorizer is a map, which EdgeFlow passes to no runtime.
            let other_runtime = if op == "DictVectorizer" { "" } else { OTHER_RUNTIME };
            return Err(format!("{} is not supported; {instead}{other_runtime}", node.shown()));
        }

        for attribute in &node.attribute {
            attribute.g.iter().chain(&attribute.graphs).try_for_each(refuse)?;
        }
    }
    Ok(())
}
