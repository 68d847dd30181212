//! Puts a learner's encoding of categories and arrays in front of its graph, so that one version has both.

use super::*;
use crate::error::{ErrorContext, Result};
use ef_proto::plan::InputEncoding;
use ef_proto::schema::Schema;

/// Replaces the matrix that a learned graph takes by one input for each declared column. The graph fails on an unknown category.
pub fn with_encoded_inputs(file: Vec<u8>, inputs: &Schema, encodings: &[InputEncoding]) -> Result<Vec<u8>> {
    if encodings.is_empty() {
        return Ok(file);
    }

    let learned = onnx::OnnxModel::decode(&file[..]).internal(|| "a learned graph".into())?.graph.unwrap_or_default();
    let matrix = learned.input[0].name.clone();
    let results = learned.node.iter().flat_map(|node| &node.output);
    let taken =
        results.chain(learned.initializer.iter().map(|constant| &constant.name)).chain([&matrix]).cloned().collect();
    let graph = onnx::OnnxGraph { node: Vec::new(), input: Vec::new(), ..learned };
    let mut writer = OnnxGraphWriter { graph, last: String::new(), input_names: taken, is_double: false };

    for (field, encoding) in inputs.fields.iter().zip(encodings) {
        let name = writer.unused_name(field.name.clone());
        writer.graph.input.push(if encoding.categories.is_empty() {
            value(&name, FLOAT, Some(encoding.columns()))
        } else {
            value(&name, STRING, None)
        });
        writer.input_names.insert(name);
    }

    let encode = |(at, InputEncoding { categories, .. }): (usize, &InputEncoding)| {
        writer.last = writer.graph.input[at].name.clone();
        if !categories.is_empty() {
            writer.node(
                ML,
                "OneHotEncoder",
                vec![texts("cats_strings", categories.iter().map(String::as_str)), int("zeros", 0)],
            );
        }
        writer.last.clone()
    };

    let parts = encodings.iter().enumerate().map(encode).collect();
    let concat = writer.node("", "Concat", vec![int("axis", 1)]);
    (concat.input, concat.output) = (parts, vec![matrix]);
    writer.graph.node.extend(learned.node);
    Ok(writer.file())
}
