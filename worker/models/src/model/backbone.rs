//! The network with which a patch memory describes images, and the ONNX file of a version: that network, followed by the
//! search for the patch that is farthest from the memory.

use super::graph::ModelGraph;
use super::image::ImageModel;
use super::onnx::{
    OnnxAttribute, OnnxDimension, OnnxGraph, OnnxInitializer, OnnxNode, OnnxShape, OnnxType, OnnxValueInfo, TensorType,
};
use super::stored_steps::{is_tflite, with_steps};
use super::tensor::Tensor;
use super::wire;
use ef_proto::model_steps::{GRAPH_OPTIONS, ModelSteps};
use ef_proto::plan::{ModelSpec, PatchMemorySettings};
use prost::Message;
use prost::encoding::encode_varint;
use std::collections::BTreeMap;

/// The sample is stored in every checkpoint, and a version compares every patch with every vector at once.
const SAMPLE_VALUES_MAX: usize = 1 << 24;
const DISTANCES_MAX: usize = 1 << 25;

/// Field numbers of ONNX's `ModelProto.graph` and `GraphProto.output`, and its numbers for types.
const GRAPH: u64 = 7;
const OUTPUT: u64 = 12;
const FLOAT: i32 = 1;
const INT64: i32 = 7;
const INT_ATTRIBUTE: i32 = 2;

/// A network whose one output is a map of features `[1, length, rows, columns]`.
pub struct PatchBackbone {
    pub model: ImageModel,
    pub settings: PatchMemorySettings,
    /// The number of values that describe a patch.
    pub length: usize,
    rows: usize,
    columns: usize,
    file: Vec<u8>,
    output: String,
    steps: BTreeMap<String, String>,
}

impl PatchBackbone {
    pub fn new(spec: &ModelSpec, file: Vec<u8>) -> Result<PatchBackbone, String> {
        if is_tflite(&file) {
            return Err("is a TensorFlow Lite model; accepted as a backbone: ONNX".into());
        }

        let settings = PatchMemorySettings::parse(&spec.name, &spec.steps).map_err(|error| error.message)?;
        let steps = ModelSteps::parse(&spec.name, &spec.steps).map_err(|error| error.message)?;
        let file = super::tensor_names::rename_reserved_tensors(&file)?;
        let graph = ModelGraph::open(&file, &steps, true)?;
        let model = ImageModel::new(&graph, &file, &steps, false)?;
        let shapes: Vec<&[usize]> = model.sample.iter().map(|output| &output.shape[..]).collect();
        let (&[&[1, length @ (1..), rows @ (1..), columns @ (1..)]], 1) =
            (&shapes[..], graph.fixed_rows().unwrap_or(1))
        else {
            return Err(format!(
                "has the outputs {shapes:?}; accepted as a backbone: one output [1, features, rows, columns]"
            ));
        };

        for (option, count, most) in [
            ("sample.vectors", settings.sample_vectors, SAMPLE_VALUES_MAX / length),
            ("memory.vectors", settings.memory_vectors.min(settings.sample_vectors), DISTANCES_MAX / (rows * columns)),
        ] {
            if count > most {
                return Err(format!(
                    "gives {rows} x {columns} vectors of {length} values, so '{option}' may be at most {most}"
                ));
            }
        }

        let mut steps = spec.steps.clone();
        steps.retain(|name, _| GRAPH_OPTIONS.iter().any(|option| option.name == name));
        Ok(PatchBackbone { model, settings, length, rows, columns, file, output: graph.outputs[0].clone(), steps })
    }

    /// The vectors of an image's patches, one after the other, from the network's outputs for it.
    pub fn compute_patch_vectors(&self, outputs: &[Tensor]) -> Result<Vec<f32>, String> {
        let count = self.rows * self.columns;
        let features = outputs[0]
            .values
            .float32()
            .filter(|all| all.len() == count * self.length && all.iter().all(|it| it.is_finite()));
        let features = features.ok_or("the backbone's features are not all finite numbers")?;
        Ok((0..count * self.length).map(|at| features[at % self.length * count + at / self.length]).collect())
    }

    /// The centre of a patch, in shares of the image.
    pub fn patch_centre(&self, patch: usize) -> [f32; 2] {
        [
            ((patch % self.columns) as f32 + 0.5) / self.columns as f32,
            ((patch / self.columns) as f32 + 0.5) / self.rows as f32,
        ]
    }

    /// The file of a version with this memory. Its outputs are `score`, `x` and `y`.
    pub fn build_version_file(&self, memory: &[f32]) -> Result<Vec<u8>, String> {
        let mut written = Vec::new();
        let mut rest = 0..self.file.len();
        let mut graph = Vec::new();

        // The bytes are copied, because decoding would drop the fields that EdgeFlow does not read.
        while let (start, Some(field)) = (rest.start, wire::next_field(&self.file, &mut rest)?) {
            let (GRAPH, Some(mut inner)) = (field.number, field.content) else {
                written.extend_from_slice(&self.file[start..rest.start]);
                continue;
            };
            while let (start, Some(field)) = (inner.start, wire::next_field(&self.file, &mut inner)?) {
                graph.extend_from_slice(&self.file[start..if field.number == OUTPUT { start } else { inner.start }]);
            }
        }

        graph.extend(self.search(memory).encode_to_vec());
        encode_varint(GRAPH << 3 | 2, &mut written);
        encode_varint(graph.len() as u64, &mut written);
        Ok(with_steps(&[written, graph].concat(), &self.steps))
    }

    /// Computes `|f - m|² = |f|² - (2 f·m - |m|²)`, with operators that are the same in all opsets since 7.
    fn search(&self, memory: &[f32]) -> OnnxGraph {
        let length = self.length;
        let patches = self.rows * self.columns;
        let vectors = memory.len() / self.length;
        let own = |name: &str| match name {
            "features" => self.output.clone(),
            "score" | "x" | "y" => name.into(),
            _ => format!("patch_memory/{name}"),
        };
        let floats = |name: &str, shape: &[usize], float_data: Vec<f32>| {
            let dims = shape.iter().map(|length| *length as i64).collect();
            OnnxInitializer { name: own(name), dims, data_type: FLOAT, float_data, ..Default::default() }
        };

        let shape = |name: &str, shape: &[usize]| {
            let int64_data = shape.iter().map(|length| *length as i64).collect();
            OnnxInitializer {
                name: own(name),
                dims: vec![shape.len() as i64],
                data_type: INT64,
                int64_data,
                ..Default::default()
            }
        };

        let negated_square = |vector: &[f32]| -vector.iter().map(|value| value * value).sum::<f32>();
        let initializer = vec![
            floats(
                "doubled",
                &[length, vectors],
                (0..memory.len()).map(|at| 2.0 * memory[at % vectors * length + at / vectors]).collect(),
            ),
            floats("norms", &[vectors], memory.chunks_exact(length).map(negated_square).collect()),
            floats("ones", &[length, 1], vec![1.0; length]),
            floats("xs", &[patches], (0..patches).map(|patch| self.patch_centre(patch)[0]).collect()),
            floats("ys", &[patches], (0..patches).map(|patch| self.patch_centre(patch)[1]).collect()),
            shape("flat_shape", &[length, patches]),
            shape("pairs_shape", &[1, patches, vectors]),
            shape("row_shape", &[1, 1, patches]),
            shape("one_shape", &[1, 1]),
        ];

        let steps: [(&str, &[&str], &str); 18] = [
            ("Cast", &["features"], "floats"),
            ("Reshape", &["floats", "flat_shape"], "flat"),
            ("Transpose", &["flat"], "patches"),
            ("Gemm", &["patches", "doubled", "norms"], "products"),
            ("Reshape", &["products", "pairs_shape"], "pairs"),
            ("GlobalMaxPool", &["pairs"], "closest"),
            ("Mul", &["patches", "patches"], "squares"),
            ("MatMul", &["squares", "ones"], "own_norms"),
            ("Sub", &["own_norms", "closest"], "distances"),
            ("Reshape", &["distances", "row_shape"], "row"),
            ("GlobalMaxPool", &["row"], "greatest"),
            ("Reshape", &["greatest", "one_shape"], "squared"),
            ("Relu", &["squared"], "positive"),
            ("Sqrt", &["positive"], "score"),
            ("ArgMax", &["row"], "index"),
            ("Reshape", &["index", "one_shape"], "patch"),
            ("Gather", &["xs", "patch"], "x"),
            ("Gather", &["ys", "patch"], "y"),
        ];

        let node = |(op_type, inputs, output): (&str, &[&str], &str)| OnnxNode {
            name: format!("patch_memory/{op_type}_{output}"),
            op_type: op_type.into(),
            input: inputs.iter().map(|name| own(name)).collect(),
            output: vec![own(output)],
            attribute: match op_type {
                "ArgMax" => vec![build_attribute("axis", 2)],
                "Cast" => vec![build_attribute("to", FLOAT.into())],
                _ => Vec::new(),
            },
            ..Default::default()
        };

        let output = |name: &str| {
            let shape = Some(OnnxShape { dim: vec![OnnxDimension { value: Some(1), name: None }; 2] });
            OnnxValueInfo {
                name: name.into(),
                r#type: Some(OnnxType { tensor: Some(TensorType { elem_type: FLOAT, shape }) }),
            }
        };

        OnnxGraph {
            node: steps.map(node).into(),
            initializer,
            output: ["score", "x", "y"].map(output).into(),
            ..Default::default()
        }
    }
}

fn build_attribute(name: &str, value: i64) -> OnnxAttribute {
    OnnxAttribute { name: name.into(), i: value, r#type: INT_ATTRIBUTE, ..Default::default() }
}
