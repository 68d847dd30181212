//! Writes ONNX graphs that are one chain of operators over a matrix of f32 rows: opset 17, and ai.onnx.ml 3.

use super::onnx::{
    self, OnnxAttribute, OnnxDimension, OnnxNode, OnnxShape, OnnxType, OnnxValueInfo, PRODUCER, TensorType,
};
use super::tensor::TensorValues;
use prost::Message;

const ML: &str = "ai.onnx.ml";

// ONNX type numbers of tensor elements and of attributes.
const FLOAT: i32 = 1;
const INT64: i32 = 7;
const STRING: i32 = 8;
const OF_INT: i32 = 2;
const OF_TEXT: i32 = 3;
const OF_FLOATS: i32 = 6;
const OF_INTS: i32 = 7;
const OF_TEXTS: i32 = 8;

/// Builds the ONNX file of a learned model by appending operators to a chain.
pub struct OnnxGraphWriter {
    graph: onnx::OnnxGraph,
    /// The name of the last node's output.
    last: String,
}

/// A decision tree node. Children are indexes into the tree and must follow their parent, as onnxruntime requires.
pub enum TreeNode {
    Leaf(f32),
    /// A value below the threshold goes to `yes`.
    Branch {
        feature: usize,
        threshold: f32,
        yes: usize,
        no: usize,
        missing_is_yes: bool,
    },
}

fn floats(name: &str, values: impl IntoIterator<Item = f64>) -> OnnxAttribute {
    let floats = values.into_iter().map(|value| value as f32).collect();
    OnnxAttribute { name: name.into(), floats, r#type: OF_FLOATS, ..OnnxAttribute::default() }
}

fn ints(name: &str, values: impl IntoIterator<Item = i64>) -> OnnxAttribute {
    OnnxAttribute { name: name.into(), ints: values.into_iter().collect(), r#type: OF_INTS, ..OnnxAttribute::default() }
}

fn texts<'a>(name: &str, values: impl IntoIterator<Item = &'a str>) -> OnnxAttribute {
    let strings = values.into_iter().map(Into::into).collect();
    OnnxAttribute { name: name.into(), strings, r#type: OF_TEXTS, ..OnnxAttribute::default() }
}

fn int(name: &str, i: usize) -> OnnxAttribute {
    OnnxAttribute { name: name.into(), i: i as i64, r#type: OF_INT, ..OnnxAttribute::default() }
}

/// Declares a tensor with a dynamic number of rows.
fn value(name: &str, elem_type: i32, columns: Option<usize>) -> OnnxValueInfo {
    let rows = OnnxDimension { value: None, name: Some("N".into()) };
    let columns = columns.map(|columns| OnnxDimension { value: Some(columns as i64), name: None });
    let shape = Some(OnnxShape { dim: [rows].into_iter().chain(columns).collect() });
    OnnxValueInfo { name: name.into(), r#type: Some(OnnxType { tensor: Some(TensorType { elem_type, shape }) }) }
}

impl OnnxGraphWriter {
    pub fn new(name: &str, columns: usize) -> OnnxGraphWriter {
        let input = vec![value("input", FLOAT, Some(columns))];
        OnnxGraphWriter {
            graph: onnx::OnnxGraph { name: name.into(), input, ..onnx::OnnxGraph::default() },
            last: "input".into(),
        }
    }

    fn node(&mut self, domain: &str, op_type: &str, attribute: Vec<OnnxAttribute>) -> &mut OnnxNode {
        let name = format!("{op_type}{}", self.graph.node.len());
        let input = vec![std::mem::replace(&mut self.last, name.clone())];
        let (op_type, domain) = (op_type.into(), domain.into());
        self.graph.node.push(OnnxNode { input, output: vec![name.clone()], name, op_type, attribute, domain });
        self.graph.node.last_mut().expect("it was just added")
    }

    /// Appends a node that computes `(value - offset) * scale` for each column.
    pub fn scale(&mut self, offsets: impl IntoIterator<Item = f64>, scales: impl IntoIterator<Item = f64>) {
        self.node(ML, "Scaler", vec![floats("offset", offsets), floats("scale", scales)]);
    }

    pub fn square(&mut self) {
        let node = self.node("", "Mul", vec![]);
        node.input.push(node.input[0].clone());
    }

    pub fn exp(&mut self) {
        self.node("", "Exp", vec![]);
    }

    pub fn ln(&mut self) {
        self.node("", "Log", vec![]);
    }

    /// Appends a linear layer with one output column per intercept. `coefficients` are grouped by output.
    pub fn linear(&mut self, coefficients: &[f64], intercepts: &[f64]) {
        let mut attributes = linear(coefficients, intercepts);
        attributes.push(int("targets", intercepts.len()));
        self.node(ML, "LinearRegressor", attributes);
    }

    /// Appends a tree ensemble with one output column: the sum of `base` and the trees.
    pub fn trees(&mut self, trees: &[Vec<TreeNode>], base: f64) {
        let all =
            || (0..).zip(trees).flat_map(|(tree, nodes)| (0..).zip(nodes).map(move |(id, node)| (tree, id, node)));
        let leaves = || {
            all().filter_map(|(tree, id, node)| match node {
                TreeNode::Leaf(weight) => Some((tree, id, f64::from(*weight))),
                TreeNode::Branch { .. } => None,
            })
        };
        let branches = || {
            all().map(|(_, _, node)| match *node {
                TreeNode::Leaf(_) => ("LEAF", [0; 4], 0.0),
                TreeNode::Branch { feature, threshold, yes, no, missing_is_yes } => {
                    ("BRANCH_LT", [feature, yes, no, usize::from(missing_is_yes)], f64::from(threshold))
                }
            })
        };
        let numbers = |name: &str, at: usize| ints(name, branches().map(|(_, numbers, _)| numbers[at] as i64));
        let attributes = vec![
            int("n_targets", 1),
            floats("base_values", [base]),
            ints("nodes_treeids", all().map(|(tree, ..)| tree)),
            ints("nodes_nodeids", all().map(|(_, id, _)| id)),
            texts("nodes_modes", branches().map(|(mode, ..)| mode)),
            floats("nodes_values", branches().map(|(.., threshold)| threshold)),
            numbers("nodes_featureids", 0),
            numbers("nodes_truenodeids", 1),
            numbers("nodes_falsenodeids", 2),
            numbers("nodes_missing_value_tracks_true", 3),
            ints("target_treeids", leaves().map(|(tree, ..)| tree)),
            ints("target_nodeids", leaves().map(|(_, id, _)| id)),
            ints("target_ids", leaves().map(|_| 0)),
            floats("target_weights", leaves().map(|(.., weight)| weight)),
        ];
        self.node(ML, "TreeEnsembleRegressor", attributes);
    }

    /// Finishes a regression graph and returns its file. The output `value` is the last node's single column.
    pub fn value(mut self) -> Vec<u8> {
        self.graph.node.last_mut().expect("a model computes something").output = vec!["value".into()];
        self.graph.output.push(value("value", FLOAT, Some(1)));
        self.file()
    }

    /// Finishes a classifier graph with a linear score per class and returns its file. Its outputs are `label` and, if
    /// `probabilities` is set, the softmax of the scores under that name.
    pub fn classes(
        mut self,
        coefficients: &[f64],
        intercepts: &[f64],
        labels: &TensorValues,
        probabilities: bool,
    ) -> Vec<u8> {
        let mut attributes = linear(coefficients, intercepts);
        let (kind, labels) = match labels {
            TensorValues::Text(names) => (STRING, texts("classlabels_strings", names.iter().map(String::as_str))),
            numbers => (INT64, ints("classlabels_ints", numbers.int64().unwrap_or_default().iter().copied())),
        };
        let s = if probabilities { "SOFTMAX" } else { "NONE" }.into();
        attributes.extend([
            labels,
            OnnxAttribute { name: "post_transform".into(), s, r#type: OF_TEXT, ..Default::default() },
        ]);
        self.node(ML, "LinearClassifier", attributes).output = vec!["label".into(), "probabilities".into()];
        self.graph.output.push(value("label", kind, None));
        self.graph.output.extend(probabilities.then(|| value("probabilities", FLOAT, Some(intercepts.len()))));
        self.file()
    }

    fn file(self) -> Vec<u8> {
        let opsets = [("", 17), (ML, 3)].map(|(domain, version)| onnx::OnnxOpset { domain: domain.into(), version });
        let (graph, producer_name) = (Some(self.graph), PRODUCER.into());
        onnx::OnnxModel { ir_version: 8, producer_name, graph, opset_import: opsets.into() }.encode_to_vec()
    }
}

fn linear(coefficients: &[f64], intercepts: &[f64]) -> Vec<OnnxAttribute> {
    vec![floats("coefficients", coefficients.iter().copied()), floats("intercepts", intercepts.iter().copied())]
}
