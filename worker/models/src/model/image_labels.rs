//! Reads the names of a detector's classes from the metadata entry `names` of its ONNX file, where Ultralytics stores them.
//!
//! Queries may compare labels with the numbers of classes, so the names replace those only where the options call for names.

use super::wire;
use ef_proto::model_steps::{DetectionLayout, LABELS_BYTES_MAX, ModelSteps};
use prost::Message;
use std::collections::BTreeMap;

/// The field `metadata_props` of ONNX's `ModelProto`.
const METADATA: u64 = 14;

#[derive(Message)]
struct MetadataEntry {
    #[prost(string, tag = "1")]
    key: String,
    #[prost(string, tag = "2")]
    value: String,
}

/// Sets the labels to the file's names, if the steps call for them. The error continues "the file …".
pub fn apply_stored_names(steps: &mut ModelSteps, file: &[u8]) -> Result<(), String> {
    let detect = &mut steps.detect;
    let wants_names = if detect.keep.is_empty() {
        steps.layout == Some(DetectionLayout::Yolo26)
    } else {
        detect.keep.iter().any(|label| label.parse::<usize>().is_err())
    };

    if detect.labels == ["metadata"] {
        detect.labels = read_names(file).ok_or("has no metadata `names` like {0: 'person'}; give a file of labels")?;
    } else if detect.labels.is_empty() && wants_names {
        detect.labels = read_names(file).unwrap_or_default();
    }
    Ok(())
}

fn read_names(file: &[u8]) -> Option<Vec<String>> {
    let mut rest = 0..file.len();
    loop {
        let field = wire::next_field(file, &mut rest).ok()??;
        if let (METADATA, Some(content)) = (field.number, field.content)
            && content.len() <= LABELS_BYTES_MAX
            && let Ok(entry) = MetadataEntry::decode(&file[content])
            && entry.key == "names"
        {
            return parse_names(entry.value.trim());
        }
    }
}

/// Parses a dictionary or a list, as Python prints it or as JSON. A class that is left out keeps its number.
fn parse_names(text: &str) -> Option<Vec<String>> {
    let mut rest = text.strip_prefix(['{', '['])?.strip_suffix(['}', ']'])?.trim();
    let mut names = BTreeMap::<u16, String>::new();

    while !rest.is_empty() {
        let mut class = names.len().try_into().ok()?;
        if text.starts_with('{') {
            let (key, value) = rest.split_once(':')?;
            class = key.trim().trim_matches(['\'', '"']).parse().ok()?;
            rest = value.trim_start();
        }
        names.insert(class, take_string(&mut rest)?);
        rest = rest.trim_start().trim_start_matches(',').trim_start();
    }

    let last = *names.keys().next_back()?;
    Some((0..=last).map(|class| names.remove(&class).unwrap_or_else(|| class.to_string())).collect())
}

/// Removes a quoted string from the front of `rest`, and decodes it by way of JSON.
fn take_string(rest: &mut &str) -> Option<String> {
    let mut characters = rest.chars();
    let quote = characters.next().filter(|quote| matches!(quote, '\'' | '"'))?;

    let mut escaped = String::new();
    loop {
        match characters.next()? {
            character if character == quote => break,
            '"' => escaped.push_str("\\\""),
            '\\' => match characters.next()? {
                '\'' => escaped.push('\''),
                'x' => escaped.push_str("\\u00"),
                character => escaped.extend(['\\', character]),
            },
            character => escaped.push(character),
        }
    }

    *rest = characters.as_str();
    serde_json::from_str(&format!("\"{escaped}\"")).ok()
}
