//! Builds small ONNX files as another tool would write them, without using any of the product's code.

fn varint(mut number: usize, out: &mut Vec<u8>) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

fn number(field: usize, value: usize) -> Vec<u8> {
    let mut out = Vec::new();
    [field << 3, value].into_iter().for_each(|number| varint(number, &mut out));
    out
}

fn bytes(field: usize, value: impl AsRef<[u8]>) -> Vec<u8> {
    let mut out = Vec::new();
    [field << 3 | 2, value.as_ref().len()].into_iter().for_each(|number| varint(number, &mut out));
    [&out, value.as_ref()].concat()
}

/// Builds an ONNX graph from the float matrix `x` to the output `y`.
#[derive(Default)]
pub struct OnnxGraphBuilder(Vec<u8>);

impl OnnxGraphBuilder {
    pub fn node(mut self, operator: &str, inputs: &[&str], output: &str) -> OnnxGraphBuilder {
        let inputs = inputs.iter().flat_map(|input| bytes(1, input));
        self.0.extend(bytes(1, inputs.chain(bytes(2, output)).chain(bytes(4, operator)).collect::<Vec<u8>>()));
        self
    }

    /// Adds a constant tensor. `kind`: 1 for floats, 7 for 64-bit integers.
    fn constant(mut self, name: &str, shape: &[usize], kind: usize, raw: Vec<u8>) -> OnnxGraphBuilder {
        let dims: Vec<u8> = shape.iter().flat_map(|dim| number(1, *dim)).collect();
        self.0.extend(bytes(5, [dims, number(2, kind), bytes(8, name), bytes(9, raw)].concat()));
        self
    }

    pub fn floats(self, name: &str, shape: &[usize], values: &[f32]) -> OnnxGraphBuilder {
        self.constant(name, shape, 1, values.iter().flat_map(|value| value.to_le_bytes()).collect())
    }

    pub fn integers(self, name: &str, values: &[i64]) -> OnnxGraphBuilder {
        self.constant(name, &[values.len()], 7, values.iter().flat_map(|value| value.to_le_bytes()).collect())
    }

    pub fn file(self, inputs: usize) -> Vec<u8> {
        self.encode_model([inputs, 1].map(|columns| [bytes(1, bytes(2, "N")), bytes(1, number(1, columns))].concat()))
    }

    /// The file of a graph whose `x` and `y` have these shapes.
    pub fn encode_with_shapes(self, input: &[usize], output: &[usize]) -> Vec<u8> {
        self.encode_model(
            [input, output].map(|shape| shape.iter().flat_map(|length| bytes(1, number(1, *length))).collect()),
        )
    }

    fn encode_model(self, [input, output]: [Vec<u8>; 2]) -> Vec<u8> {
        let tensor =
            |name: &str, shape| [bytes(1, name), bytes(2, bytes(1, [number(1, 1), bytes(2, shape)].concat()))].concat();
        let graph = [self.0, bytes(2, "test"), bytes(11, tensor("x", input)), bytes(12, tensor("y", output))].concat();
        [number(1, 8), bytes(7, graph), bytes(8, number(2, 17))].concat()
    }
}

fn affine(weights: &[f32], bias: f32, output: &str) -> OnnxGraphBuilder {
    let graph = OnnxGraphBuilder::default().floats("w", &[weights.len(), 1], weights).floats("b", &[1], &[bias]);
    graph.node("MatMul", &["x", "w"], "sum").node("Add", &["sum", "b"], output)
}

/// An ONNX model that computes `y = weights · x + bias`.
pub fn linear(weights: &[f32], bias: f32) -> Vec<u8> {
    affine(weights, bias, "y").file(weights.len())
}

/// An ONNX model that computes `y = sigmoid(weights · x + bias)`.
pub fn logistic(weights: &[f32], bias: f32) -> Vec<u8> {
    affine(weights, bias, "score").node("Sigmoid", &["score"], "y").file(weights.len())
}
