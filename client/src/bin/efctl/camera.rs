//! `efctl camera look`: one frame of a camera, with a grid for reading off positions, a detector's boxes and counting lines.

use super::exit::Exit;
use super::model::StepsArgs;
use ef_client::output::tell;
use ef_proto::connector::TableOptions;
use ef_proto::error::Error;
use ef_proto::plan::CountingLine;
use ef_vision::{Canvas, ImageKind, JPEG_QUALITY, RgbImage};
use ef_worker::connector::camera::{CameraOptions, FrameDecoder};
use ef_worker::connector::resources;
use ef_worker::connector::secrets::SecretResolver;
use ef_worker::model::{ImportedModel, ModelRunner};
use std::path::PathBuf;
use std::sync::atomic::AtomicBool;

/// The model is timed over this much CPU time.
const MEASURED_SECONDS: f64 = 0.3;

#[derive(clap::Subcommand)]
pub enum CameraCommand {
    /// Save one frame with a grid, a detector's boxes and counting lines
    Look(LookArgs),
}

#[derive(clap::Args)]
pub struct LookArgs {
    /// The camera's address, as in a table, or a video file
    url: String,
    /// The user name for the camera
    #[arg(long, value_name = "NAME")]
    username: Option<String>,
    /// The name of the secret with the password: NAME is read from EDGEFLOW_SECRET_NAME or --secrets-dir
    #[arg(long, value_name = "NAME", requires = "username")]
    password_secret: Option<String>,
    /// Directory with one file per secret
    #[arg(long, value_name = "DIR")]
    secrets_dir: Option<PathBuf>,
    /// A wider frame is reduced to this width
    #[arg(long, value_name = "PIXELS", default_value = "640")]
    width: String,
    /// For a video file: the second of the frame
    #[arg(long, value_name = "SECONDS", default_value_t = 0)]
    at: u32,
    /// The file of a detector; one from `efctl model pull` has its preset and labels
    #[arg(long, value_name = "FILE")]
    model: Option<PathBuf>,
    #[command(flatten)]
    steps: StepsArgs,
    /// A counting line like '0.2,0.6 0.8,0.6'; its arrow shows direction 1
    #[arg(long, value_name = "POINTS", value_parser = CountingLine::parse)]
    line: Vec<CountingLine>,
    /// The JPEG or PNG file to write
    #[arg(long = "output-file", value_name = "FILE", default_value = "look.jpg")]
    output: PathBuf,
}

pub fn run(CameraCommand::Look(args): CameraCommand) -> Result<(), Exit> {
    let detector = args.model.as_ref().map(|path| {
        let loaded = ModelRunner::detector(&ImportedModel::read(path)?.onnx, args.steps.all()?);
        loaded.map_err(|error| Exit::from(error.with_message(format!("{}: {error}", path.display()))))
    });
    let detector = detector.transpose()?;
    let (ppm, fps) = frame(&args)?;
    let image = RgbImage::decode(&ppm).map_err(Exit::Failed)?;
    let mut canvas = Canvas::new(image.clone());
    let mut lines = Vec::new();
    canvas.grid();

    if let Some(detector) = detector {
        let objects = detector.detect(&image).map_err(Exit::Failed)?;
        for object in objects.iter().rev() {
            canvas.object(object);
        }

        lines.extend(objects.iter().map(|it| {
            format!(
                "{} {:.2} at {:.3},{:.3} {:.3},{:.3}",
                it.label, it.score, it.area.x1, it.area.y1, it.area.x2, it.area.y2
            )
        }));

        let before = resources::usage().cpu_seconds;
        let mut calls = 0.0;
        let mut seconds = 0.0;
        while seconds < MEASURED_SECONDS {
            detector.detect(&image).map_err(Exit::Failed)?;
            (calls, seconds) = (calls + 1.0, resources::usage().cpu_seconds - before);
        }

        lines.push(format!(
            "{} takes {:.1} ms of CPU time per frame: one core scores {:.1} cameras at {fps} frames per second, or {:.0} still \
             ones, without decoding",
            detector.description(),
            1000.0 * seconds / calls,
            calls / seconds / fps,
            calls / seconds
        ));
    }

    args.line.iter().for_each(|line| canvas.counting_line(line.from, line.to));
    let is_png = args.output.extension().is_some_and(|extension| extension.eq_ignore_ascii_case("png"));
    let file = canvas.finish().encode(if is_png { ImageKind::Png } else { ImageKind::Jpeg }, JPEG_QUALITY);
    std::fs::write(&args.output, file)
        .map_err(|error| Exit::Failed(format!("cannot write {}: {error}", args.output.display())))?;
    tell(format_args!("a frame of {} x {} pixels is in {}", image.width, image.height, args.output.display()));
    super::exit::print(&lines.iter().map(|line| ef_client::show::human::line(line) + "\n").collect::<String>())
}

/// Fetches one frame, and also returns a table's default frame rate.
fn frame(args: &LookArgs) -> Result<(Vec<u8>, f64), Exit> {
    let password = args.password_secret.as_ref().map(|name| format!("${{secret:{name}}}"));
    let given = [
        ("url", Some(args.url.clone())),
        ("username", args.username.clone()),
        ("password", password),
        ("width", Some(args.width.clone())),
    ];

    let given = given.into_iter().filter_map(|(key, value)| Some((key.to_owned(), value?))).collect();
    let options =
        CameraOptions::parse(&mut TableOptions::new("camera", given)).map_err(|error| Exit::Usage(error.message))?;
    let failed = |error: Error| Exit::Failed(format!("the camera gives no frame: {error}"));
    let secrets = SecretResolver::given(args.secrets_dir.clone());
    let mut decoder =
        FrameDecoder::open(&options.cameras[0], &options, &secrets, u64::from(args.at) * 1000).map_err(failed)?;
    let frame = decoder.next(2 * options.timeout_ms, &AtomicBool::new(false)).map_err(failed)?;
    Ok((frame.ok_or_else(|| Exit::Failed(format!("the video ends before second {}", args.at)))?.ppm, options.fps))
}
