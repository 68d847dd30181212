//! The path of a device, with ONNX Runtime's CPU as the device.

use super::*;
use crate::model::graph_input::inputs;
use crate::model::onnx::*;
use crate::model::tensor::{FLOAT16, INT8, UINT8};
use ef_proto::model_steps::{ImageFit, ResizeFilter};
use prost::Message;
use std::sync::mpsc::sync_channel;

const FLOAT: i32 = 1;

const STEPS: ImageSteps = ImageSteps {
    fit: ImageFit::PadCentre,
    is_bgr: true,
    scale: 0.5,
    mean: [1.0, 2.0, 3.0],
    std: [0.5, 1.0, 2.0],
    filter: ResizeFilter::Smooth,
    size: None,
};

/// A graph that returns its input as floats. `centres`: it subtracts the mean of the batch.
fn build_file(element: i32, rows: Option<usize>, geometry: InputGeometry, centres: bool) -> Vec<u8> {
    let InputGeometry { width, height, channels, is_planar } = geometry;
    let shape = if is_planar { [channels, height, width] } else { [height, width, channels] };
    let dimension = |length: Option<usize>| OnnxDimension {
        value: length.map(|length| length as i64),
        name: length.is_none().then(|| "N".into()),
    };
    let declare = |name: &str, elem_type| {
        let dim = [rows].into_iter().chain(shape.map(Some)).map(dimension).collect();
        let tensor = Some(TensorType { elem_type, shape: Some(OnnxShape { dim }) });
        OnnxValueInfo { name: name.into(), r#type: Some(OnnxType { tensor }) }
    };
    let build_node = |op_type: &str, input: &[&str], output: &str, attribute| OnnxNode {
        op_type: op_type.into(),
        input: input.iter().map(|name| name.to_string()).collect(),
        output: vec![output.into()],
        attribute,
        ..Default::default()
    };

    let to = OnnxAttribute { name: "to".into(), i: FLOAT.into(), r#type: 2, ..Default::default() };
    let mut node = vec![build_node("Cast", &["x"], if centres { "floats" } else { "y" }, vec![to])];
    if centres {
        node.push(build_node("ReduceMean", &["floats"], "mean", Vec::new()));
        node.push(build_node("Sub", &["floats", "mean"], "y", Vec::new()));
    }

    let input = vec![declare("x", element)];
    let graph =
        Some(OnnxGraph { node, name: "test".into(), input, output: vec![declare("y", FLOAT)], ..Default::default() });
    let opset_import = vec![OnnxOpset { domain: String::new(), version: 13 }];
    OnnxModel { ir_version: 7, graph, opset_import, ..Default::default() }.encode_to_vec()
}

fn open_device(file: &[u8], geometry: InputGeometry, batch_size: Option<usize>) -> Result<Arc<ImageDevice>, String> {
    let port = &inputs(&OnnxModel::decode(file).unwrap().graph.unwrap()).unwrap()[0];
    let input = ImageInput { port, fixed_rows: port.shape.as_ref().unwrap()[0], geometry, steps: STEPS, mask: None };
    ImageDevice::find_or_open(file, &input, DeviceSettings { batch_size, batch_wait_ms: 60_000, ..DeviceSettings::CPU })
}

/// Runs 70 different images, and compares the outputs with what `expect` makes of the input that `convert` gives on the CPU.
fn assert_outputs(
    device: &ImageDevice,
    geometry: InputGeometry,
    convert: impl Fn(usize, u8) -> f32 + Copy,
    expect: impl Fn(Vec<f32>) -> Vec<f32>,
) {
    let whole = tiles((1, 1)).next().unwrap();
    let mut announcement = device.batcher.announce(70);
    let submit = |number: usize| {
        let image = RgbImage::new(
            20,
            9,
            (0..20 * 9 * 3).map(|at| (at * 7 + number * 3) as u8 / (1 + number as u8 % 3)).collect(),
        );
        let (reply, response) = sync_channel(1);
        let pixels = geometry.fill_bytes(&image, whole, &STEPS).0;
        announcement.submit(DeviceImage { pixels, mask: None }, move |outputs| drop(reply.send(outputs)));
        (response, expect(geometry.fill(&image, whole, &STEPS, convert).0))
    };

    for (response, expected) in Vec::from_iter((0..70).map(submit)) {
        let outputs = response.recv().unwrap().unwrap();
        let found = outputs[0].values.float32().unwrap();
        assert_eq!((outputs[0].shape[0], found.len()), (1, expected.len()));
        assert!(found.iter().zip(&expected).all(|(a, b)| (a - b).abs() < 0.01), "{geometry:?}: {found:?} {expected:?}");
    }
}

fn normalize(channel: usize, byte: u8) -> f32 {
    (f32::from(byte) * STEPS.scale - STEPS.mean[channel]) / STEPS.std[channel]
}

#[test]
fn device_converts_bytes_as_the_cpu_does_for_every_type_and_layout() {
    let conversions: [(i32, fn(usize, u8) -> f32); 4] = [
        (FLOAT, normalize),
        (FLOAT16, normalize),
        (UINT8, |_, byte| byte.into()),
        (INT8, |_, byte| f32::from(byte) - 128.0),
    ];

    for (element, convert) in conversions {
        for (channels, is_planar, rows) in [(3, true, None), (3, false, Some(1)), (1, true, Some(4)), (1, false, None)]
        {
            let geometry = InputGeometry { width: 8, height: 6, channels, is_planar };
            let device = open_device(&build_file(element, rows, geometry, false), geometry, None).unwrap();
            assert_eq!(device.capacity, rows.unwrap_or(64));
            assert_outputs(&device, geometry, convert, |values| values);
        }
    }
}

#[test]
fn graph_that_mixes_the_images_of_a_batch_gets_one_at_a_time() {
    let geometry = InputGeometry { width: 8, height: 6, channels: 3, is_planar: true };
    let centre = |values: Vec<f32>| {
        let mean = values.iter().sum::<f32>() / values.len() as f32;
        values.iter().map(|value| value - mean).collect()
    };

    for rows in [None, Some(4)] {
        let device = open_device(&build_file(FLOAT, rows, geometry, true), geometry, None).unwrap();
        assert_eq!(device.capacity, 1);
        assert_outputs(&device, geometry, normalize, centre);
    }
    let refused = open_device(&build_file(FLOAT, None, geometry, true), geometry, Some(8));
    assert!(refused.is_err_and(|error| error.contains("depend on the others in a batch of 8")));
}

#[test]
fn users_of_one_file_share_its_sessions_until_the_last_one_ends() {
    let geometry = InputGeometry { width: 5, height: 5, channels: 3, is_planar: true };
    let file = build_file(FLOAT, None, geometry, false);
    let [first, second] = [(); 2].map(|()| open_device(&file, geometry, None).unwrap());
    assert!(Arc::ptr_eq(&first, &second));
    assert!(!Arc::ptr_eq(&first, &open_device(&build_file(UINT8, None, geometry, false), geometry, None).unwrap()));

    let shared = Arc::downgrade(&first);
    drop((first, second));
    assert_eq!(shared.strong_count(), 0);
}
