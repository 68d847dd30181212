//! The parts of a graph that are not a single chain: operators with two operands, and several outputs.

use super::*;

/// A tensor in a graph that is being written.
#[derive(Clone)]
pub struct GraphValue(String);

impl OnnxGraphWriter {
    /// The result of the last node.
    pub fn current(&self) -> GraphValue {
        GraphValue(self.last.clone())
    }

    /// Continues the chain from an earlier result.
    pub fn resume(&mut self, value: &GraphValue) {
        self.last.clone_from(&value.0);
    }

    /// Appends an element-wise operator, such as `Mul`, with this second operand.
    pub fn combine(&mut self, op_type: &str, other: &GraphValue) {
        self.node("", op_type, vec![]).input.push(other.0.clone());
    }

    fn constant(&mut self, dims: &[usize], values: &[f64]) -> GraphValue {
        let name = self.unused_name(format!("constant{}", self.graph.initializer.len()));
        let dims = dims.iter().map(|dim| *dim as i64).collect();
        let float_data = values.iter().map(|it| *it as f32).collect();
        self.graph.initializer.push(OnnxInitializer {
            name: name.clone(),
            dims,
            data_type: FLOAT,
            float_data,
            ..Default::default()
        });
        GraphValue(name)
    }

    /// Appends a node that replaces each row's index by that row of `table`.
    pub fn look_up(&mut self, table: &[f64], columns: usize) {
        let table = self.constant(&[table.len() / columns, columns], table);
        self.node("", "Gather", vec![int("axis", 0)]).input.insert(0, table.0);
    }

    /// Appends nodes that compute `√(factor * sum of squares)` of the `columns` values of each row.
    pub fn norm(&mut self, columns: usize, factor: f64) {
        self.square();
        self.linear(&vec![factor; columns], &[0.0]);
        self.node("", "Sqrt", vec![]);
    }

    /// Declares the last result as an output. The chain ends there.
    fn declare(&mut self, name: &str, elem_type: i32, columns: Option<usize>) {
        self.graph.output.push(value(name, elem_type, columns));
        self.node("", "Identity", vec![]).output[0] = name.into();
    }

    /// Declares the outputs `unusual` and `score` of an anomaly detector whose score is the last result.
    pub fn declare_anomaly_score(&mut self, threshold: f64) {
        let score = self.current();
        let threshold = self.constant(&[1], &[threshold]);
        self.combine("Greater", &threshold);
        self.declare("unusual", BOOLEAN, Some(1));
        self.resume(&score);
        self.declare("score", FLOAT, Some(1));
    }

    /// Declares the output `cause`: the name of the column with the highest value in the last result.
    pub fn declare_cause(&mut self, names: &[String]) {
        self.node("", "ArgMax", vec![int("axis", 1), int("keepdims", 0)]);
        let keys = ints("keys_int64s", 0..names.len() as i64);
        let values = texts("values_strings", names.iter().map(String::as_str));
        self.node(ML, "LabelEncoder", vec![keys, values]);
        self.declare("cause", STRING, None);
    }
}
