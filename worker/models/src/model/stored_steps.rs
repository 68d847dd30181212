//! Stores the steps of a model version (`ef_proto::model_steps`) in its file. So they have the file's digest, reach every site
//! with it, and switch with it.
//!
//! They are JSON in an entry of ONNX's `metadata_props`, appended to the file. Protobuf allows fields in any order, and the
//! readers of TensorFlow Lite ignore trailing bytes, so other tools still open both formats.

use prost::encoding::{decode_varint, encode_varint};
use std::collections::BTreeMap;

/// The entry's key with its tag and length, and the tag of its value.
const KEY: &[u8] = b"\x0a\x0eedgeflow.steps\x12";

/// The tag of `metadata_props`.
const ENTRY: u8 = 0x72;

/// The steps are searched only in this many bytes at the end of a file.
pub const STEPS_BYTES_MAX: usize = 2 << 20;

/// Whether the file is a TensorFlow Lite model.
pub fn is_tflite(file: &[u8]) -> bool {
    file.get(4..8) == Some(b"TFL3")
}

/// The steps that are stored in a model file.
pub fn read(file: &[u8]) -> BTreeMap<String, String> {
    json(file).and_then(|json| serde_json::from_slice(json).ok()).unwrap_or_default()
}

fn json(file: &[u8]) -> Option<&[u8]> {
    let tail = &file[file.len().saturating_sub(STEPS_BYTES_MAX)..];
    let mut rest = &tail[tail.windows(KEY.len()).rposition(|bytes| bytes[0] == KEY[0] && bytes == KEY)? + KEY.len()..];
    let length = decode_varint(&mut rest).ok()?;
    rest.get(..usize::try_from(length).ok()?)
}

/// Returns the file with these steps. Earlier steps at its end are replaced.
pub fn with_steps(file: &[u8], steps: &BTreeMap<String, String>) -> Vec<u8> {
    let bare = json(file).and_then(|old| file.strip_suffix(&entry(old)[..])).unwrap_or(file);
    [bare, &entry(&serde_json::to_vec(steps).expect("they are strings"))].concat()
}

fn entry(json: &[u8]) -> Vec<u8> {
    let mut content = KEY.to_vec();
    let mut entry = vec![ENTRY];
    encode_varint(json.len() as u64, &mut content);
    content.extend_from_slice(json);
    encode_varint(content.len() as u64, &mut entry);
    [entry, content].concat()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::{OnnxGraphWriter, graph::ModelGraph};

    #[test]
    fn steps_are_replaced_and_leave_the_graph_readable() {
        let steps = |preset: &str| {
            BTreeMap::from([("preset".into(), preset.into()), ("detect.labels".into(), "a\n".repeat(99))])
        };
        let mut writer = OnnxGraphWriter::new("sum", 2);
        writer.linear(&[1.0, 1.0], &[0.0]);
        let bare = writer.value();
        let twice = with_steps(&with_steps(&bare, &steps("ssd")), &steps("yolox"));
        assert_eq!((read(&bare), read(&twice)), (BTreeMap::new(), steps("yolox")));
        assert_eq!(twice, with_steps(&bare, &steps("yolox")));
        assert_eq!(ModelGraph::decode(&twice).map(|graph| graph.outputs), Ok(vec!["value".into()]));
    }
}
