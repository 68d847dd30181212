//! The flags that describe the steps around a model's graph, and the comparison of two detectors on sample images.

use crate::exit::Exit;
use ef_proto::connector::TableOptions;
use ef_proto::model_steps::{
    GRAPH_OPTIONS, JOB_OPTIONS, LABELS, LABELS_BYTES_MAX, ModelSteps, PRESET, RUNTIME, read_labels,
};
use std::collections::BTreeMap;
use std::io::Read;
use std::path::{Path, PathBuf};

#[derive(clap::Args)]
pub struct StepsArgs {
    /// For a model of images, its family: yolox, yolov5, yolov8, yolo26, ssd, detr or imagenet
    #[arg(long, value_name = "NAME")]
    preset: Option<String>,
    /// A file with the name of one class per line
    #[arg(long, value_name = "FILE")]
    labels: Option<PathBuf>,
    /// The library that runs the model: auto, tract, onnxruntime or litert
    #[arg(long, value_name = "NAME")]
    runtime: Option<String>,
    /// Another option of the model, such as image.size=640x640
    #[arg(long, value_name = "OPTION=VALUE")]
    set: Vec<String>,
}

impl StepsArgs {
    /// The checked steps, by the names of their options.
    pub fn all(&self) -> Result<BTreeMap<String, String>, Exit> {
        let pair = |text: &String| text.split_once('=').map(|(name, value)| (name.to_owned(), value.to_owned()));
        let given = self.set.iter().map(pair).collect::<Option<BTreeMap<_, _>>>();
        let mut given =
            given.ok_or_else(|| Exit::Usage("--set takes OPTION=VALUE, such as image.size=640x640".into()))?;
        let labels = self.labels.as_deref().map(labels).transpose()?;
        for (option, value) in [(PRESET, self.preset.clone()), (RUNTIME, self.runtime.clone()), (LABELS, labels)] {
            given.extend(value.map(|value| (option.name.to_owned(), value)));
        }

        let mut options = TableOptions::new("", given);
        let steps = ModelSteps::take(&mut options, &[GRAPH_OPTIONS, JOB_OPTIONS].concat());
        let steps = steps.and_then(|steps| options.finish().map(|()| steps));
        steps.map_err(|error| {
            Exit::Usage(error.message.trim_start_matches("table ``: ").replacen("this table", "a model", 1))
        })
    }
}

fn labels(path: &Path) -> Result<String, Exit> {
    let mut bytes = Vec::new();
    let read =
        std::fs::File::open(path).and_then(|file| file.take(LABELS_BYTES_MAX as u64 + 1).read_to_end(&mut bytes));
    read.map_err(|error| error.to_string())
        .and_then(|_| read_labels(&bytes))
        .map_err(|what| Exit::Usage(format!("{}: {what}", path.display())))
}

/// Counts the objects in a directory's images that only one of two detectors finds, and all objects.
#[cfg(feature = "vision")]
pub fn disagreement(files: [&[u8]; 2], directory: &Path) -> Result<(usize, usize), Exit> {
    use ef_vision::{IMAGE_BYTES_MAX, ImageHeader, RgbImage, matched_share};
    let [new, old] = files.map(|file| ef_worker::model::ModelRunner::detector(file, BTreeMap::new()));
    let detectors = [new?, old?];
    let wrong = |what: String| Exit::Usage(format!("{}: {what}", directory.display()));
    let mut matched = 0;
    let mut objects = 0;
    let mut has_images = false;

    for entry in std::fs::read_dir(directory).map_err(|error| wrong(error.to_string()))?.flatten() {
        let path = entry.path();
        let Ok(true) = std::fs::metadata(&path).map(|it| it.is_file() && it.len() <= IMAGE_BYTES_MAX as u64) else {
            continue;
        };

        let bytes = std::fs::read(&path).map_err(|error| wrong(error.to_string()))?;
        let images = detectors
            .each_ref()
            .map(|detector| RgbImage::decode_in_range(&bytes, &ImageHeader::read(&bytes)?, detector.range));

        match images {
            [Err(cause), _] | [_, Err(cause)] => {
                ef_client::output::tell(format_args!("{} is skipped: {cause}", path.display()))
            }
            [Ok(new_image), Ok(old_image)] => {
                let new = detectors[0].detect(&new_image).map_err(Exit::Failed);
                let old = detectors[1].detect(&old_image).map_err(Exit::Failed);
                let (more_matched, more_objects) = matched_share(&new?, &old?);
                (matched, objects) = (matched + more_matched, objects + more_objects);
                has_images = true;
            }
        }
    }

    if !has_images {
        return Err(wrong("the directory has no readable image; subdirectories are not searched".into()));
    }
    if objects == 0 {
        return Err(wrong(
            "neither version finds an object with a score of 0.5 in these images, so they cannot be compared".into(),
        ));
    }
    Ok((objects - matched, objects))
}

#[cfg(not(feature = "vision"))]
pub fn disagreement(_: [&[u8]; 2], _: &Path) -> Result<(usize, usize), Exit> {
    Err(ef_proto::error::Error::not_built("--images").into())
}
