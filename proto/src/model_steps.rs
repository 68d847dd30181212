//! The steps before and after a model's graph, and the runtime that executes it.
//!
//! They are options of `CREATE MODEL` for a model file. For a registry model, those that describe the graph belong to each
//! version and are stored in its file, so that they switch at the same barrier; the job adds only [`JOB_OPTIONS`].

use crate::connector::{OptionError, OptionSpec, TableOptions};
use std::collections::BTreeMap;

pub const LABELS_BYTES_MAX: usize = 256 << 10;

const SHARE: &str = "a number from 0 to 1";
const TRIPLE: &str = "one number, or three separated by commas";

pub const RUNTIME: OptionSpec = OptionSpec::new(
    "runtime",
    "'auto', 'tract', 'onnxruntime' or 'litert'",
    "The library that runs the model; for images, auto takes ONNX Runtime where the worker has it.",
)
.or("auto");
pub const DEVICE: OptionSpec = OptionSpec::new(
    "device",
    "'cpu', 'cuda', 'tensorrt', 'openvino' or 'qnn', or for LiteRT 'gpu'",
    "The hardware that runs the model; a worker that lacks it fails.",
)
.or("cpu");
const BATCH_SIZE: OptionSpec = OptionSpec::new(
    "device.batch-size",
    "a number from 1 to 256",
    "The images per call on a device; if unset, 64 at 224 x 224 pixels, and fewer for larger inputs.",
);
const BATCH_WAIT: OptionSpec = OptionSpec::new(
    "device.batch-wait",
    "a duration like '5 ms'",
    "The longest time that an image waits for others that are being decoded.",
)
.or("5 ms");
const PRECISION: OptionSpec =
    OptionSpec::new("device.precision", "'file' or 'fp16'", "With fp16, TensorRT computes a 32-bit graph in 16 bits.")
        .or("file");
pub const PRESET: OptionSpec = OptionSpec::new(
    "preset",
    "'yolox', 'yolov5', 'yolov8', 'yolo26', 'ssd', 'detr' or 'imagenet'",
    "The model's family, which sets the defaults of `image.…` and `detect.decode`.",
);
pub const FIT: OptionSpec = OptionSpec::new(
    "image.fit",
    "'pad-corner', 'pad-centre', 'stretch' or 'crop'",
    "How an image is brought to the size of the model's input.",
);
const CHANNELS: OptionSpec = OptionSpec::new("image.channels", "'rgb' or 'bgr'", "The order of the colours.");
const SCALE: OptionSpec =
    OptionSpec::new("image.scale", "a number, or a fraction like '1/255'", "The factor for each byte.");
const MEAN: OptionSpec = OptionSpec::new("image.mean", TRIPLE, "Subtracted from each channel after scaling.").or("0");
const STD: OptionSpec = OptionSpec::new("image.std", TRIPLE, "A float input is (byte * scale - mean) / std.").or("1");
const FILTER: OptionSpec =
    OptionSpec::new("image.filter", "'linear' or 'smooth'", "Resizing as in OpenCV (linear) or as in Pillow (smooth).")
        .or("linear");
const SIZE: OptionSpec = OptionSpec::new(
    "image.size",
    "a width and height like '640x480'",
    "The size of the input, if the graph leaves it open.",
);
const RANGE: OptionSpec = OptionSpec::new(
    "image.range",
    "'auto', or two rising numbers like '0,1023'",
    "The values for black and white in images with more than 8 bits.",
);
const DECODE: OptionSpec = OptionSpec::new(
    "detect.decode",
    "'yolox', 'yolov5', 'yolov8', 'yolo26', 'ssd', 'detr' or 'classes'",
    "The layout of the graph's outputs.",
);
pub const LABELS: OptionSpec = OptionSpec::new(
    "detect.labels",
    "names separated by commas or line ends, or 'metadata'",
    "The name of each class; if unset, its number.",
);
const KEEP: OptionSpec =
    OptionSpec::new("detect.keep", "labels separated by commas", "Objects of other classes are left out.");
const MIN_SCORE: OptionSpec =
    OptionSpec::new("detect.min-score", SHARE, "Objects with a lower score are left out.").or("0.1");
const IOU: OptionSpec = OptionSpec::new(
    "detect.iou",
    SHARE,
    "If two boxes of one class have a higher intersection over union, only the better one is kept. Applies to \
     yolox, yolov5 and yolov8, with tiles, and with detect.across-classes.",
)
.or("0.45");
const ACROSS: OptionSpec =
    OptionSpec::new("detect.across-classes", OptionSpec::FLAG, "Boxes of different classes also suppress each other.")
        .or("false");
const MAX: OptionSpec =
    OptionSpec::new("detect.max", "a number from 1 to 1000", "The maximum number of objects per image.").or("100");
const TILES: OptionSpec = OptionSpec::new(
    "image.tiles",
    "columns and rows like '3x2', at most 8 of each",
    "A detector runs on each of these overlapping parts of an image, to find small objects.",
)
.or("1x1");

/// The shape of one row's ARRAY input, for a graph that leaves an axis open or has its batch axis second.
pub const SHAPE: OptionSpec =
    OptionSpec::new("onnx.shape", "the length of each axis, like '16,3'", "The shape of the ARRAY input.");

/// Parses the value of [`SHAPE`].
pub fn parse_shape(text: &str) -> Option<Vec<usize>> {
    let axis = |text: &str| text.trim().parse().ok().filter(|length| (1..=1 << 23).contains(length));
    text.split(',').map(axis).collect::<Option<Vec<usize>>>().filter(|shape| shape.len() <= 8)
}

/// The option of `CREATE MODEL` with the path of a file from which [`LABELS`] are read when the job is planned.
pub const LABELS_FILE: OptionSpec =
    OptionSpec::new("labels", "the path of a file", "A file with the name of one class per line.");

/// The options that describe the graph.
pub const GRAPH_OPTIONS: &[&OptionSpec] =
    &[&PRESET, &FIT, &CHANNELS, &SCALE, &MEAN, &STD, &FILTER, &SIZE, &RANGE, &DECODE, &LABELS];

/// The options that a job may set for any version of a model.
pub const JOB_OPTIONS: &[&OptionSpec] =
    &[&RUNTIME, &DEVICE, &BATCH_SIZE, &BATCH_WAIT, &PRECISION, &KEEP, &MIN_SCORE, &IOU, &ACROSS, &MAX, &TILES, &RANGE];

const IMAGENET_MEAN: &str = "0.485,0.456,0.406";
const IMAGENET_STD: &str = "0.229,0.224,0.225";

/// The options that a preset sets, and each preset's values for them.
const PRESET_OPTIONS: [&OptionSpec; 7] = [&FIT, &CHANNELS, &SCALE, &MEAN, &STD, &FILTER, &DECODE];
const PRESETS: [(&str, [&str; 7]); 7] = [
    ("yolox", ["pad-corner", "bgr", "1", "0", "1", "linear", "yolox"]),
    ("yolov5", ["pad-centre", "rgb", "1/255", "0", "1", "linear", "yolov5"]),
    ("yolov8", ["pad-centre", "rgb", "1/255", "0", "1", "linear", "yolov8"]),
    ("yolo26", ["pad-centre", "rgb", "1/255", "0", "1", "linear", "yolo26"]),
    ("ssd", ["stretch", "rgb", "1", "127.5", "127.5", "linear", "ssd"]),
    ("detr", ["stretch", "rgb", "1/255", IMAGENET_MEAN, IMAGENET_STD, "smooth", "detr"]),
    ("imagenet", ["crop", "rgb", "1/255", IMAGENET_MEAN, IMAGENET_STD, "smooth", "classes"]),
];

const DEVICES: [&str; 6] = ["cpu", "cuda", "tensorrt", "openvino", "qnn", "gpu"];

/// The parsed steps of a model.
#[derive(Clone, Debug, PartialEq)]
pub struct ModelSteps {
    pub runtime: RuntimeChoice,
    pub device: DeviceSettings,
    /// None if neither a preset nor the options describe how an image is prepared.
    pub image: Option<ImageSteps>,
    pub range: SampleRange,
    pub layout: Option<DetectionLayout>,
    pub detect: DetectionSteps,
}

/// The hardware that runs a model, and how it is used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DeviceSettings {
    pub name: &'static str,
    /// None: chosen by the size of the model's input.
    pub batch_size: Option<usize>,
    pub batch_wait_ms: u64,
    pub computes_in_fp16: bool,
}

impl DeviceSettings {
    pub const CPU: DeviceSettings =
        DeviceSettings { name: "cpu", batch_size: None, batch_wait_ms: 0, computes_in_fp16: false };

    pub fn is_cpu(&self) -> bool {
        self.name == DeviceSettings::CPU.name
    }

    fn parse(options: &mut TableOptions) -> Result<DeviceSettings, OptionError> {
        let name = DEVICE.choice(options, DEVICES.map(|device| (device, device)))?;
        let computes_in_fp16 = PRECISION.choice(options, [("file", false), ("fp16", true)])?;
        if computes_in_fp16 && name != "tensorrt" {
            return Err(
                PRECISION.error(options, "needs 'device' = 'tensorrt'; for others, export the model in 16 bits")
            );
        }

        let parse_size = |text: &str| text.trim().parse().ok().filter(|size| (1..=256).contains(size));
        Ok(DeviceSettings {
            name,
            batch_size: BATCH_SIZE.read(options, parse_size)?,
            batch_wait_ms: BATCH_WAIT.duration_ms(options)?,
            computes_in_fp16,
        })
    }
}

/// The library that runs a model.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RuntimeChoice {
    Auto,
    Tract,
    OnnxRuntime,
    LiteRt,
}

/// How an image becomes a model's input. A value is `(byte * scale - mean) / std`.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct ImageSteps {
    pub fit: ImageFit,
    pub is_bgr: bool,
    pub scale: f32,
    pub mean: [f32; 3],
    pub std: [f32; 3],
    pub filter: ResizeFilter,
    /// The width and height.
    pub size: Option<(usize, usize)>,
}

/// The values that become black and white when an image with more than 8 bits is reduced to 8.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum SampleRange {
    /// The range that the file declares. Floats, signed and 32-bit integers have none, and are read like `Auto`.
    Full,
    /// Each image's own range, without its most extreme samples.
    Auto,
    Between(f32, f32),
}

/// How an image is brought to the size of a model's input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ImageFit {
    PadCorner,
    PadCentre,
    Stretch,
    Crop,
}

/// How the pixels of a resized image are computed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ResizeFilter {
    Linear,
    Smooth,
}

/// How a detector's output tensors hold its boxes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DetectionLayout {
    Yolox,
    Yolov5,
    Yolov8,
    Yolo26,
    Ssd,
    Detr,
    Classes,
}

/// Which of a detector's boxes are kept, and how they are named.
#[derive(Clone, Debug, PartialEq)]
pub struct DetectionSteps {
    pub labels: Vec<String>,
    /// Empty: all classes.
    pub keep: Vec<String>,
    pub min_score: f32,
    pub iou: f32,
    pub across_classes: bool,
    pub max: usize,
    /// The columns and rows of tiles.
    pub tiles: (usize, usize),
}

impl ModelSteps {
    /// Moves the options in `known` out of `options` and checks them.
    pub fn take(options: &mut TableOptions, known: &[&OptionSpec]) -> Result<BTreeMap<String, String>, OptionError> {
        let taken = known.iter().filter_map(|option| Some((option.name.to_owned(), option.take(options)?))).collect();
        ModelSteps::parse(options.table(), &taken)?;
        Ok(taken)
    }

    /// Parses the steps of the model `name`, and ignores other options.
    pub fn parse(name: &str, given: &BTreeMap<String, String>) -> Result<ModelSteps, OptionError> {
        use {DetectionLayout::*, RuntimeChoice::*};
        let mut all = given.clone();
        let preset = PRESET.one_of(&mut TableOptions::new(name, given.clone()), PRESETS)?;
        for (option, value) in PRESET_OPTIONS.iter().zip(preset.into_iter().flatten()) {
            all.entry(option.name.into()).or_insert_with(|| value.into());
        }

        let has_image = PRESET_OPTIONS.iter().chain([&&SIZE]).any(|option| all.contains_key(option.name));
        let options = &mut TableOptions::new(name, all);
        let share = |text: &str| text.trim().parse().ok().filter(|share| (0.0..=1.0).contains(share));
        let layouts = [
            ("yolox", Yolox),
            ("yolov5", Yolov5),
            ("yolov8", Yolov8),
            ("yolo26", Yolo26),
            ("ssd", Ssd),
            ("detr", Detr),
            ("classes", Classes),
        ];

        Ok(ModelSteps {
            runtime: RUNTIME.choice(
                options,
                [("auto", Auto), ("tract", Tract), ("onnxruntime", OnnxRuntime), ("litert", LiteRt)],
            )?,
            device: DeviceSettings::parse(options)?,
            image: has_image.then(|| image_steps(options)).transpose()?,
            range: RANGE.read(options, parse_range)?.unwrap_or(SampleRange::Full),
            layout: DECODE.one_of(options, layouts)?,
            detect: DetectionSteps {
                labels: LABELS.read(options, names)?.unwrap_or_default(),
                keep: KEEP.read(options, names)?.unwrap_or_default(),
                min_score: MIN_SCORE.get(options, share)?,
                iou: IOU.get(options, share)?,
                across_classes: ACROSS.flag(options)?,
                max: MAX.get(options, |text| text.trim().parse().ok().filter(|max| (1..=1000).contains(max)))?,
                tiles: TILES.get(options, |text| pair(text, 8))?,
            },
        })
    }
}

/// Converts a file with one label per line to the value of [`LABELS`]. If every line begins with the number of its class, as in
/// Coral's files, classes may be left out.
pub fn read_labels(file: &[u8]) -> Result<String, String> {
    const ACCEPTED: &str = "accepted: UTF-8 text of at most 256 kB with the name of one class per line";
    let text = std::str::from_utf8(file).ok().filter(|text| text.len() <= LABELS_BYTES_MAX && !text.contains('\0'));
    let text = text
        .ok_or_else(|| format!("it is too large or not UTF-8; {ACCEPTED}"))?
        .trim_start_matches('\u{feff}')
        .trim_end();
    if text.is_empty()
        || text.starts_with(['{', '[', '#'])
        || text.lines().any(|line| line.starts_with("names:") || line.starts_with("item {"))
    {
        return Err(format!("it is empty, or JSON, YAML or a label map; {ACCEPTED}"));
    }

    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    let numbered = |line: &str| {
        let (number, name) = line.trim().split_once([' ', '\t', ':', ','])?;
        Some((number.parse::<u16>().ok()?, name.trim().to_owned()))
    };
    let mut labels: Vec<String> = text.lines().map(|line| line.trim().to_owned()).collect();
    if let Some(numbered) =
        text.lines().map(numbered).collect::<Option<BTreeMap<u16, String>>>().filter(|it| it.len() == labels.len())
    {
        let last = numbered.keys().last().copied().unwrap_or(0);
        labels = (0..=last).map(|class| numbered.get(&class).cloned().unwrap_or_else(|| class.to_string())).collect();
    }

    match labels.iter().position(String::is_empty) {
        Some(at) => Err(format!("line {} is empty, which would shift the labels after it; {ACCEPTED}", at + 1)),
        None => Ok(labels.join("\n") + "\n"),
    }
}

fn image_steps(options: &mut TableOptions) -> Result<ImageSteps, OptionError> {
    use ImageFit::*;
    Ok(ImageSteps {
        fit: FIT.choice(
            options,
            [("pad-corner", PadCorner), ("pad-centre", PadCentre), ("stretch", Stretch), ("crop", Crop)],
        )?,
        is_bgr: CHANNELS.choice(options, [("rgb", false), ("bgr", true)])?,
        scale: SCALE.get(options, |text| number(text).filter(|scale| *scale > 0.0))?,
        mean: MEAN.get(options, triple)?,
        std: STD.get(options, |text| triple(text).filter(|std| !std.contains(&0.0)))?,
        filter: FILTER.choice(options, [("linear", ResizeFilter::Linear), ("smooth", ResizeFilter::Smooth)])?,
        size: SIZE.read(options, |text| pair(text, 4096))?,
    })
}

fn number(text: &str) -> Option<f32> {
    let (above, below) = text.split_once('/').unwrap_or((text, "1"));
    Some(above.trim().parse::<f32>().ok()? / below.trim().parse::<f32>().ok()?).filter(|number| number.is_finite())
}

fn parse_range(text: &str) -> Option<SampleRange> {
    if text.trim() == "auto" {
        return Some(SampleRange::Auto);
    }

    let (black, white) = text.split_once(',')?;
    let black = number(black)?;
    let white = number(white)?;
    (black < white).then_some(SampleRange::Between(black, white))
}

fn triple(text: &str) -> Option<[f32; 3]> {
    match text.split(',').map(number).collect::<Option<Vec<f32>>>()?[..] {
        [all] => Some([all; 3]),
        [first, second, third] => Some([first, second, third]),
        _ => None,
    }
}

/// Parses `640x480`, or one number for both.
fn pair(text: &str, most: usize) -> Option<(usize, usize)> {
    let (across, down) = text.split_once('x').unwrap_or((text, text));
    let count = |text: &str| text.trim().parse().ok().filter(|count| (1..=most).contains(count));
    count(across).zip(count(down))
}

/// Splits at line ends if there are any, because ImageNet's labels contain commas.
fn names(text: &str) -> Option<Vec<String>> {
    let names: Vec<String> =
        text.trim().split(if text.contains('\n') { '\n' } else { ',' }).map(|name| name.trim().into()).collect();
    names.iter().all(|name| !name.is_empty()).then_some(names)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_are_read_as_users_save_them() {
        for file in [
            "cat\nhot dog",
            "\u{feff}cat\r\nhot dog\r\n\r\n",
            "cat \rhot dog\r",
            "0  cat\n1  hot dog\n",
            "1: hot dog\n0: cat",
        ] {
            assert_eq!(read_labels(file.as_bytes()).as_deref(), Ok("cat\nhot dog\n"), "{file:?}");
        }
        assert_eq!(read_labels(b"0 cat\n2 dog").as_deref(), Ok("cat\n1\ndog\n"));
        for file in [&b"\xff\xfec\0a\0t\0"[..], b"", b"cat\n\ndog", b"[\"cat\"]", b"path: x\nnames:\n  0: cat"] {
            assert!(read_labels(file).is_err(), "{file:?}");
        }
    }

    #[test]
    fn options_override_their_preset_and_there_is_no_default_one() {
        let parse = |given: &[(&str, &str)]| {
            ModelSteps::parse("m", &given.iter().map(|(k, v)| (k.to_string(), v.to_string())).collect())
        };
        let image = parse(&[("preset", "yolov8"), ("image.channels", "bgr")]).expect("valid").image.expect("an image");
        assert_eq!((image.fit, image.is_bgr, image.scale), (ImageFit::PadCentre, true, 1.0 / 255.0));
        assert_eq!(parse(&[]).expect("valid").image, None);
        assert_eq!(parse(&[("image.fit", "stretch")]).map_err(|error| error.key), Err("image.channels".into()));
    }
}
