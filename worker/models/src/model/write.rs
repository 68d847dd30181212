//! Writes the ONNX graphs of learned and imported models: one chain of operators over a matrix of rows, which is either the
//! graph's input or assembled from one input per column. Opset 17, and ai.onnx.ml 3.

mod branches;
mod encoded_inputs;

pub use encoded_inputs::with_encoded_inputs;

use super::onnx::{
    self, OnnxAttribute, OnnxDimension, OnnxInitializer, OnnxNode, OnnxShape, OnnxType, OnnxValueInfo, PRODUCER,
    TensorType,
};
use super::tensor::TensorValues;
use prost::Message;
use std::collections::HashSet;

const ML: &str = "ai.onnx.ml";

// ONNX type numbers of tensor elements and of attributes.
const FLOAT: i32 = 1;
const INT64: i32 = 7;
const STRING: i32 = 8;
const BOOLEAN: i32 = 9;
const DOUBLE: i32 = 11;
const OF_FLOAT: i32 = 1;
const OF_INT: i32 = 2;
const OF_TEXT: i32 = 3;
const OF_TENSOR: i32 = 4;
const OF_FLOATS: i32 = 6;
const OF_INTS: i32 = 7;
const OF_TEXTS: i32 = 8;

/// Builds an ONNX file by appending operators to a chain.
pub struct OnnxGraphWriter {
    graph: onnx::OnnxGraph,
    /// The name of the last node's output.
    last: String,
    /// The names of the graph's inputs. Users choose them, so every other name must avoid them.
    input_names: HashSet<String>,
    /// Whether the matrix has 64-bit floats. Only [`OnnxGraphWriter::ensemble`] reads such a matrix.
    is_double: bool,
}

/// One column of the matrix, as an input of its own.
pub struct InputColumn {
    pub name: String,
    /// Whether the column has 64-bit floats.
    pub is_double: bool,
    /// The values of a categorical column. The matrix gets the position of a value in this list, or NaN for any other value.
    pub categories: Option<TensorValues>,
}

/// A node in the flat form of a tree ensemble. `id`, `yes` and `no` count within a tree, whose root comes first.
#[derive(Clone, Copy, Default)]
pub struct EnsembleNode {
    pub tree: u32,
    pub id: u32,
    pub is_branch: bool,
    pub feature: u32,
    pub threshold: f64,
    pub yes: u32,
    pub no: u32,
    pub missing_is_yes: bool,
}

/// The amount that a leaf of a tree ensemble adds to the output column `target`.
pub struct LeafWeight {
    pub tree: u32,
    pub node: u32,
    pub target: u32,
    pub weight: f32,
}

/// The function that turns a classifier's scores into probabilities.
#[derive(Clone, Copy)]
pub enum ProbabilityFunction {
    Softmax,
    /// The logistic function of each score by itself.
    Logistic,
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

fn float(name: &str, f: f32) -> OnnxAttribute {
    OnnxAttribute { name: name.into(), f, r#type: OF_FLOAT, ..OnnxAttribute::default() }
}

fn doubles(name: &str, double_data: Vec<f64>) -> OnnxAttribute {
    let dims = vec![double_data.len() as i64];
    let t = Some(Box::new(OnnxInitializer { dims, data_type: DOUBLE, double_data, ..Default::default() }));
    OnnxAttribute { name: name.into(), t, r#type: OF_TENSOR, ..OnnxAttribute::default() }
}

/// Declares a tensor with a dynamic number of rows.
fn value(name: &str, elem_type: i32, columns: Option<usize>) -> OnnxValueInfo {
    let rows = OnnxDimension { value: None, name: Some("N".into()) };
    let columns = columns.map(|columns| OnnxDimension { value: Some(columns as i64), name: None });
    let shape = Some(OnnxShape { dim: [rows].into_iter().chain(columns).collect() });
    OnnxValueInfo { name: name.into(), r#type: Some(OnnxType { tensor: Some(TensorType { elem_type, shape }) }) }
}

impl OnnxGraphWriter {
    /// Begins a graph whose input is a matrix of 32-bit floats.
    pub fn new(name: &str, columns: usize) -> OnnxGraphWriter {
        OnnxGraphWriter::of_matrix(name, columns, false)
    }

    pub fn of_matrix(name: &str, columns: usize, is_double: bool) -> OnnxGraphWriter {
        let input = vec![value("input", if is_double { DOUBLE } else { FLOAT }, Some(columns))];
        let graph = onnx::OnnxGraph { name: name.into(), input, ..onnx::OnnxGraph::default() };
        OnnxGraphWriter { graph, last: "input".into(), input_names: HashSet::new(), is_double }
    }

    /// Begins a graph with one input for each column. The columns have distinct names.
    pub fn of_columns(name: &str, columns: &[InputColumn]) -> OnnxGraphWriter {
        let mut writer = OnnxGraphWriter {
            graph: onnx::OnnxGraph { name: name.into(), ..onnx::OnnxGraph::default() },
            last: String::new(),
            input_names: columns.iter().map(|column| column.name.clone()).collect(),
            is_double: columns.iter().any(|column| column.is_double),
        };
        let parts = columns.iter().map(|column| writer.column(column)).collect();
        writer.node("", "Concat", vec![int("axis", 1)]).input = parts;
        writer
    }

    /// Declares an input and converts it to the matrix's type. Returns the name of the result.
    fn column(&mut self, column: &InputColumn) -> String {
        self.last.clone_from(&column.name);
        let mut elem_type = if column.is_double { DOUBLE } else { FLOAT };
        if let Some(categories) = &column.categories {
            let keys;
            (elem_type, keys) = match categories {
                TensorValues::Text(names) => (STRING, texts("keys_strings", names.iter().map(String::as_str))),
                TensorValues::Int64(numbers) => (INT64, ints("keys_int64s", numbers.iter().copied())),
                numbers => (FLOAT, floats("keys_floats", numbers.float64().unwrap_or_default().iter().copied())),
            };
            let positions = floats("values_floats", (0..categories.len()).map(|position| position as f64));
            self.node(ML, "LabelEncoder", vec![keys, positions, float("default_float", f32::NAN)]);
        }

        if self.is_double && elem_type != DOUBLE {
            self.node("", "Cast", vec![int("to", DOUBLE as usize)]);
        }

        self.graph.input.push(value(&column.name, elem_type, Some(1)));
        self.last.clone()
    }

    fn unused_name(&self, mut name: String) -> String {
        while self.input_names.contains(&name) {
            name.push('_');
        }
        name
    }

    fn node(&mut self, domain: &str, op_type: &str, attribute: Vec<OnnxAttribute>) -> &mut OnnxNode {
        let name = self.unused_name(format!("{op_type}{}", self.graph.node.len()));
        let input = vec![std::mem::replace(&mut self.last, name.clone())];
        let op_type = op_type.into();
        let domain = domain.into();
        self.graph.node.push(OnnxNode { input, output: vec![name.clone()], name, op_type, attribute, domain });
        self.graph.node.last_mut().expect("it was just added")
    }

    /// Appends a node that replaces each value `old`, which may be NaN, with `new`.
    pub fn replace(&mut self, old: f32, new: f32) {
        self.node(
            ML,
            "Imputer",
            vec![float("replaced_value_float", old), floats("imputed_value_floats", [new.into()])],
        );
    }

    /// Appends a node that computes `(value - offset) * scale` for each column.
    pub fn scale(&mut self, offsets: impl IntoIterator<Item = f64>, scales: impl IntoIterator<Item = f64>) {
        self.node(ML, "Scaler", vec![floats("offset", offsets), floats("scale", scales)]);
    }

    pub fn square(&mut self) {
        let node = self.node("", "Mul", vec![]);
        node.input.push(node.input[0].clone());
    }

    /// Appends nodes that compute `value * |value|`.
    pub fn signed_square(&mut self) {
        let value = self.last.clone();
        self.node("", "Abs", vec![]);
        self.node("", "Mul", vec![]).input.push(value);
    }

    /// Appends a node that sorts the `columns` values of each row in ascending order.
    pub fn sort(&mut self, columns: usize) {
        let [count, positions] = ["columns", "positions"].map(|name| self.unused_name(name.into()));
        let name = count.clone();
        let dims = vec![1];
        let int64_data = vec![columns as i64];
        self.graph.initializer.push(OnnxInitializer { name, dims, data_type: INT64, int64_data, ..Default::default() });
        let node = self.node("", "TopK", vec![int("largest", 0)]);
        node.input.push(count);
        node.output.push(positions);
    }

    pub fn sigmoid(&mut self) {
        self.node("", "Sigmoid", vec![]);
    }

    pub fn softplus(&mut self) {
        self.node("", "Softplus", vec![]);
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
        self.append_tree_columns(&[trees], &[base]);
    }

    /// Appends a tree ensemble in which each output column is the sum of its own base and trees.
    pub fn append_tree_columns(&mut self, columns: &[&[Vec<TreeNode>]], bases: &[f64]) {
        let mut nodes = Vec::new();
        let mut weights = Vec::new();
        let trees = (0..).zip(columns).flat_map(|(target, trees)| trees.iter().map(move |tree| (target, tree)));

        for (tree, (target, tree_nodes)) in (0..).zip(trees) {
            for (id, node) in (0..).zip(tree_nodes) {
                nodes.push(match *node {
                    TreeNode::Leaf(weight) => {
                        weights.push(LeafWeight { tree, node: id, target, weight });
                        EnsembleNode { tree, id, ..EnsembleNode::default() }
                    }
                    TreeNode::Branch { feature, threshold, yes, no, missing_is_yes } => EnsembleNode {
                        tree,
                        id,
                        is_branch: true,
                        feature: feature as u32,
                        threshold: threshold.into(),
                        yes: yes as u32,
                        no: no as u32,
                        missing_is_yes,
                    },
                });
            }
        }
        self.ensemble("BRANCH_LT", &nodes, &weights, bases);
    }

    /// Appends a tree ensemble with one output column for each value of `base`. All branches compare by `mode`. For a matrix of
    /// 32-bit floats the thresholds are rounded down, which keeps the result of `BRANCH_LEQ` for every such float.
    pub fn ensemble(&mut self, mode: &str, nodes: &[EnsembleNode], weights: &[LeafWeight], base: &[f64]) {
        let of_nodes = |name, field: fn(&EnsembleNode) -> u32| ints(name, nodes.iter().map(|it| field(it).into()));
        let of_leaves = |name, field: fn(&LeafWeight) -> u32| ints(name, weights.iter().map(|it| field(it).into()));
        let thresholds = nodes.iter().map(|node| node.threshold);
        let thresholds = if std::mem::take(&mut self.is_double) {
            doubles("nodes_values_as_tensor", thresholds.collect())
        } else {
            floats("nodes_values", thresholds.map(|threshold| rounded_down(threshold).into()))
        };

        let attributes = vec![
            int("n_targets", base.len()),
            floats("base_values", base.iter().copied()),
            of_nodes("nodes_treeids", |node| node.tree),
            of_nodes("nodes_nodeids", |node| node.id),
            texts("nodes_modes", nodes.iter().map(|node| if node.is_branch { mode } else { "LEAF" })),
            thresholds,
            of_nodes("nodes_featureids", |node| node.feature),
            of_nodes("nodes_truenodeids", |node| node.yes),
            of_nodes("nodes_falsenodeids", |node| node.no),
            of_nodes("nodes_missing_value_tracks_true", |node| node.missing_is_yes.into()),
            of_leaves("target_treeids", |leaf| leaf.tree),
            of_leaves("target_nodeids", |leaf| leaf.node),
            of_leaves("target_ids", |leaf| leaf.target),
            floats("target_weights", weights.iter().map(|leaf| leaf.weight.into())),
        ];
        self.node(ML, "TreeEnsembleRegressor", attributes);
    }

    /// Finishes a regression graph and returns its file. The output `value` is the last node's single column.
    pub fn value(self) -> Vec<u8> {
        self.output("value", 1)
    }

    /// Finishes a graph and returns its file. Its output is that of the last node, which has `columns` columns.
    pub fn output(mut self, name: &str, columns: usize) -> Vec<u8> {
        let name = self.unused_name(name.into());
        self.graph.output.push(value(&name, FLOAT, Some(columns)));
        self.graph.node.last_mut().expect("a model computes something").output[0] = name;
        self.file()
    }

    /// Finishes a classifier graph with a linear score per class and returns its file. Its outputs are `label` and, if
    /// `probabilities` is set, the softmax of the scores under that name.
    pub fn classes(
        self,
        coefficients: &[f64],
        intercepts: &[f64],
        labels: &TensorValues,
        probabilities: bool,
    ) -> Vec<u8> {
        self.classes_by(coefficients, intercepts, labels, probabilities.then_some(ProbabilityFunction::Softmax))
    }

    /// Like [`OnnxGraphWriter::classes`], with a choice of the function that computes `probabilities`.
    pub fn classes_by(
        mut self,
        coefficients: &[f64],
        intercepts: &[f64],
        labels: &TensorValues,
        function: Option<ProbabilityFunction>,
    ) -> Vec<u8> {
        self.classifier(coefficients, intercepts, labels, function);
        self.file()
    }

    /// Appends a linear classifier and declares its outputs. The chain continues with the label.
    pub fn classifier(
        &mut self,
        coefficients: &[f64],
        intercepts: &[f64],
        labels: &TensorValues,
        function: Option<ProbabilityFunction>,
    ) {
        let mut attributes = linear(coefficients, intercepts);
        let (kind, labels) = match labels {
            TensorValues::Text(names) => (STRING, texts("classlabels_strings", names.iter().map(String::as_str))),
            numbers => (INT64, ints("classlabels_ints", numbers.int64().unwrap_or_default().iter().copied())),
        };
        let transform = match function {
            Some(ProbabilityFunction::Softmax) => "SOFTMAX",
            Some(ProbabilityFunction::Logistic) => "LOGISTIC",
            None => "NONE",
        };
        attributes.extend([
            labels,
            OnnxAttribute { name: "post_transform".into(), s: transform.into(), r#type: OF_TEXT, ..Default::default() },
        ]);

        let [label, probabilities] = ["label", "probabilities"].map(|name| self.unused_name(name.into()));
        self.graph.output.push(value(&label, kind, None));
        self.graph.output.extend(function.map(|_| value(&probabilities, FLOAT, Some(intercepts.len()))));
        self.node(ML, "LinearClassifier", attributes).output = vec![label.clone(), probabilities];
        self.last = label;
    }

    /// Returns the file of a graph whose outputs are declared.
    pub fn file(self) -> Vec<u8> {
        let opsets = [("", 17), (ML, 3)].map(|(domain, version)| onnx::OnnxOpset { domain: domain.into(), version });
        let graph = Some(self.graph);
        let producer_name = PRODUCER.into();
        onnx::OnnxModel { ir_version: 8, producer_name, graph, opset_import: opsets.into() }.encode_to_vec()
    }
}

fn linear(coefficients: &[f64], intercepts: &[f64]) -> Vec<OnnxAttribute> {
    vec![floats("coefficients", coefficients.iter().copied()), floats("intercepts", intercepts.iter().copied())]
}

/// The largest 32-bit float that is not above `value`.
fn rounded_down(value: f64) -> f32 {
    let nearest = value as f32;
    if f64::from(nearest) > value { nearest.next_down() } else { nearest }
}
