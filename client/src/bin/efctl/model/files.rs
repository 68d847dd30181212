//! `efctl model register|test`, which open a model's file in this process.

use super::images::{self, StepsArgs};
use super::samples::{self, NumericCsvRows};
use crate::exit::Exit;
use crate::format::{DescribeFormat, OutputArgs, format_output, format_stream_item};
use crate::session::CliSession;
use crate::wait;
use ef_client::remote::Models;
use ef_proto::error::Error;
use ef_proto::wire::generated::control::ModelVersion;
use ef_registry::profile;
use ef_worker::model::{ImportedModel, ModelRunner, stored_steps, trial};
use serde_json::Value;
use std::path::PathBuf;

#[derive(clap::Args)]
#[command(group = clap::ArgGroup::new("sample").args(["profile", "images"]))]
pub struct RegisterModelArgs {
    model: String,
    /// An ONNX, TensorFlow Lite, XGBoost or LightGBM file, or an MLflow folder
    file: PathBuf,
    #[command(flatten)]
    steps: StepsArgs,
    /// A directory of images on which --like compares two detectors
    #[arg(long, value_name = "DIR", requires = "like")]
    images: Option<PathBuf>,
    /// A CSV file with a sample of the training data, which ML_DRIFT uses as its baseline
    #[arg(long, value_name = "FILE", requires = "columns")]
    profile: Option<PathBuf>,
    /// The columns of that file that are the model's inputs, in input order
    #[arg(long, value_name = "NAMES", value_delimiter = ',', requires = "profile")]
    columns: Vec<String>,
    /// Reject the model unless it gives the same scores for the --profile rows, or objects in the --images, as this version
    #[arg(long, value_name = "VERSION", requires = "sample")]
    like: Option<String>,
    /// The largest difference that --like accepts (default: 0.02 for scores, a share of 0.05 for objects)
    #[arg(long, value_name = "NUMBER", requires = "like")]
    tolerance: Option<f64>,
    /// Check the file without registering it
    #[arg(long)]
    dry_run: bool,
    /// Output format
    #[arg(short, long, value_name = "FORMAT", value_enum, default_value = "text")]
    output: DescribeFormat,
}

#[derive(clap::Args)]
pub struct TestModelArgs {
    model: String,
    /// Version number or alias
    version: String,
    /// A CSV file with a header
    rows: PathBuf,
    /// The columns that are the model's inputs, in input order (default: the columns of the version's profile)
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    columns: Vec<String>,
    #[command(flatten)]
    output: OutputArgs,
}

pub async fn register(args: RegisterModelArgs, registry: &Models, session: &mut CliSession) -> Result<(), Exit> {
    let RegisterModelArgs { model, file: path, steps, images, profile, columns, like, tolerance, dry_run, output } =
        args;
    ef_proto::model::check_name("model", &model).map_err(Exit::Usage)?;
    let ImportedModel { onnx: mut file, notices, .. } = ImportedModel::read(&path)?;
    let steps = steps.all()?;
    if !steps.is_empty() {
        file = stored_steps::with_steps(&file, &stored_steps::read(&file).into_iter().chain(steps).collect());
    }

    notices.iter().for_each(|notice| session.tell(format_args!("{}: {notice}", path.display())));
    let unfit = |error: Error| Exit::from(error.with_message(format!("{}: {error}", path.display())));
    let signature = trial::check(None, &file).map_err(unfit)?;
    let rows = profile.map(|profile| samples::read(&profile, &columns)).transpose()?.unwrap_or_default();
    let runner = (!columns.is_empty()).then(|| ModelRunner::of_columns(&file, &columns)).transpose().map_err(unfit)?;

    if let Some(like) = like {
        let other = registry.version(&model, &like).await?;
        let old = registry.file(&other).await?;
        let number = other.number;
        let (difference, tolerance, found) = match runner {
            Some(runner) => {
                let difference = difference(&runner, &ModelRunner::of_columns(&old, &columns)?, &rows)?;
                let found =
                    format!("the new model's scores differ from those of version {number} by up to {difference:.6}");
                (difference, tolerance.unwrap_or(0.02), found)
            }
            None => {
                let (differing, objects) = images::disagreement([&file, &old], &images.unwrap_or_default())?;
                let share = differing as f64 / objects as f64;
                let found = format!(
                    "the new model and version {number} disagree about {differing} of {objects} objects ({share:.3})"
                );
                (share, tolerance.unwrap_or(0.05), found)
            }
        };

        if difference.is_nan() || difference > tolerance {
            return Err(Exit::Failed(format!(
                "{} is not registered: {found}; accepted: {tolerance} at most (--tolerance)",
                path.display()
            )));
        }
        session.tell(found);
    }

    let of_column = |(at, name): (usize, &String)| profile::of(name, rows.iter().filter_map(|row| row[at]).collect());
    let profile = columns.iter().enumerate().map(of_column).collect();
    let source = path.file_name().unwrap_or_default().to_string_lossy().into();
    let version = ModelVersion { model: model.clone(), source, signature, profile, ..ModelVersion::default() };
    let stored = registry.register(version, file, dry_run).await?;
    let next = match stored.number {
        1 => "this version is the champion, the version that jobs use by default".to_string(),
        number => format!("`efctl model rollout {model} {number}` rolls this version out"),
    };
    let line =
        |it: &ModelVersion| format!("version {} of `{model}` registered{}; {next}\n", it.number, wait::dry(dry_run));
    session.print(&format_output(&stored, output, line))
}

/// The largest difference between the scores of two model versions. Predicted class labels are ignored, because a tiny
/// score difference can flip them.
fn difference(new: &ModelRunner, old: &ModelRunner, rows: &NumericCsvRows) -> Result<f64, Exit> {
    let scores = |runner: &ModelRunner, row: &[f64]| -> Result<Vec<f64>, Error> {
        let outputs = runner.outputs_of(row)?.into_iter().flat_map(|(_, values)| values);
        // A score that is NaN or infinite is null in JSON.
        Ok(outputs
            .filter(|value| value.is_f64() || value.is_null())
            .map(|value| value.as_f64().unwrap_or(f64::NAN))
            .collect())
    };

    let mut most = None;
    for row in rows.iter().filter_map(|row| row.iter().copied().collect::<Option<Vec<f64>>>()) {
        let new = scores(new, &row)?;
        let old = scores(old, &row)?;
        if new.len() != old.len() || new.is_empty() {
            return Err(Exit::Failed(format!(
                "--like: the new model file gives {} scores per row, but the version it is compared with gives {}",
                new.len(),
                old.len()
            )));
        }
        most = new.iter().zip(old).map(|(new, old)| (new - old).abs()).chain(most).max_by(f64::total_cmp);
    }

    most.ok_or_else(|| {
        Exit::Usage("--like: no sample row of the model's profile has a value in every input column".into())
    })
}

pub async fn test(args: TestModelArgs, registry: &Models, session: &mut CliSession) -> Result<(), Exit> {
    let TestModelArgs { model, version, rows, mut columns, output } = args;
    let version = registry.version(&model, &version).await?;
    if version.signature.starts_with("image") {
        return Err(Exit::Usage(
            "the model takes images; try it with `efctl model pull` and `efctl camera look`".into(),
        ));
    }

    if columns.is_empty() {
        columns.extend(version.profile.iter().map(|feature| feature.name.clone()));
    }

    if columns.is_empty() {
        let signature = ef_client::show::human::line(&version.signature);
        return Err(Exit::Usage(format!(
            "--columns is missing: the model version has no data profile that names its input columns; its \
             signature is {signature}"
        )));
    }

    let runner = ModelRunner::of_columns(&registry.file(&version).await?, &columns)?;
    for (number, row) in (1..).zip(samples::read(&rows, &columns)?) {
        let outputs = row.into_iter().collect::<Option<Vec<f64>>>().map(|row| runner.outputs_of(&row)).transpose()?;
        let value = |(name, mut values): (String, Vec<Value>)| {
            (name, if values.len() == 1 { values.remove(0) } else { values.into() })
        };
        let fields = [("row".to_string(), number.into())].into_iter().chain(outputs.into_iter().flatten().map(value));
        session.print(&format_stream_item(&Value::Object(fields.collect()), output.format, Value::to_string))?;
    }
    Ok(())
}
