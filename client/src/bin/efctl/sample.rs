//! `efctl sample`: reads the beginning of files or a topic, and prints a `CREATE TABLE` that has decoded it.

mod input;

use super::exit::{self, Exit};
use super::format::{OutputArgs, format_output};
use super::wait;
use ef_client::cli::key_value;
use ef_client::embedded;
use ef_client::output::tell;
use ef_client::show::human;
use ef_proto::error::Error;
use ef_proto::secret::SecretTemplate;
use ef_worker::clock::ForwardOnlyClock;
use ef_worker::connector::SubtaskContext;
use ef_worker::connector::recording::{RecordedMessage, write_recording};
use ef_worker::connector::sample::{SampleRequest, SampledTable};
use ef_worker::sample;
use ef_worker::secrets::{HiddenSecrets, SecretResolver};
use serde_json::json;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::BufWriter;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};

const DEFAULT_MESSAGES: u64 = 1_000;
const DEFAULT_FILE_ROWS: u64 = 100_000;

#[derive(clap::Args)]
pub struct SampleArgs {
    /// A file, directory or glob, mqtt://HOST/TOPIC, kafka://HOST:PORT/TOPIC or opc.tcp://HOST:PORT
    #[arg(value_name = "PATH|URL", required_unless_present = "with")]
    input: Vec<String>,
    /// An option of the table, as `efctl describe connector NAME` lists them; may be given several times
    #[arg(long, value_name = "KEY=VALUE", value_parser = key_value)]
    with: Vec<(String, String)>,
    /// The table's name (default: from the path or topic)
    #[arg(long)]
    name: Option<String>,
    /// How much to read (default: 1000 messages, or 100000 rows of files)
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    limit: Option<u64>,
    /// How long to wait for messages; Ctrl-C ends the sample earlier
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = wait::limit)]
    timeout: Duration,
    /// Record the messages in this file, for `efctl test`
    #[arg(long, value_name = "FILE")]
    save: Option<PathBuf>,
    /// Directory with one file per connector secret (default: EDGEFLOW_SECRETS_DIR); the variables
    /// `EDGEFLOW_SECRET_<NAME>` are the fallback
    #[arg(long, value_name = "DIR")]
    secrets_dir: Option<PathBuf>,
    #[command(flatten)]
    output: OutputArgs,
}

pub fn run(args: SampleArgs) -> Result<(), Exit> {
    let scratch = tempfile::Builder::new().prefix("sample-").rand_bytes(12).tempdir();
    let scratch = scratch.map_err(|error| Exit::Failed(format!("cannot create a temporary directory: {error}")))?;
    ef_store::restrict_to_owner(scratch.path());
    let request = build_request(&args, scratch.path())?;

    // Errors may quote both the input and the options.
    let hidden = collect_secrets(&request)?;
    let table =
        sample_input(&args, &request).map_err(|error| error.with_message(human::line(&hidden.hide(&error.message))))?;
    check_statement(&table)?;

    exit::print(&format_output(&build_document(&table), args.output.format, |_| table.format_statement()))
}

fn build_request(args: &SampleArgs, scratch: &Path) -> Result<SampleRequest, Exit> {
    if args.input.len() > 1 {
        let remedy = "sample each table separately, or put a glob in quotes, as in 'data/*.csv'";
        return Err(Exit::Usage(format!("found several inputs, expected one; {remedy}")));
    }

    let options = input::build_options(args.input.first().map(String::as_str), &args.with).map_err(Exit::Usage)?;
    let name = args.name.clone().unwrap_or_else(|| input::derive_table_name(&options));
    let default_limit = if options["connector"] == "filesystem" { DEFAULT_FILE_ROWS } else { DEFAULT_MESSAGES };

    let clock = ForwardOnlyClock::new();
    let random_job_id = scratch.file_name().unwrap_or_default().to_string_lossy();
    let context = SubtaskContext {
        now_ms: clock.wall_ms(),
        secrets: SecretResolver::given(args.secrets_dir.clone()),
        scratch: scratch.join("scratch"),
        durable: Some(scratch.join("durable").join("job").join("source")),
        is_last_run: Arc::new(AtomicBool::new(true)),
        keeps_errors: options["connector"] == "mqtt",
        ..SubtaskContext::for_table(&random_job_id, &name)
    };

    let limit = args.limit.unwrap_or(default_limit);
    Ok(SampleRequest { options, context, clock: Arc::new(move || clock.steady_ms() as i64), limit })
}

fn collect_secrets(request: &SampleRequest) -> Result<HiddenSecrets, Exit> {
    let mut values = Vec::new();
    for template in request.options.values().filter_map(|value| SecretTemplate::parse(value).ok()) {
        values.extend(request.context.secrets.values(&template).map_err(|error| Exit::Usage(error.message))?);
    }
    Ok(HiddenSecrets::new(values))
}

fn sample_input(args: &SampleArgs, request: &SampleRequest) -> Result<SampledTable, Error> {
    match request.options["connector"].as_str() {
        "mqtt" | "kafka" => sample_topic(args, request),
        _ if args.save.is_some() => {
            Err(Error::invalid("--save records the messages of MQTT and Kafka; a test can send a file as it is"))
        }
        "filesystem" => sample::sample_files(request),
        #[cfg(feature = "opcua")]
        "opcua" => ef_worker::connector::opcua::sample_server(request),
        #[cfg(not(feature = "opcua"))]
        "opcua" => Err(Error::not_built("connector 'opcua'")),
        other => Err(Error::invalid(format!(
            "connector '{other}' cannot be sampled; accepted: 'filesystem', 'mqtt', 'kafka' and 'opcua'"
        ))),
    }
}

fn sample_topic(args: &SampleArgs, request: &SampleRequest) -> Result<SampledTable, Error> {
    let timer = start_timer(args.timeout).map_err(|error| Error::invalid(format!("cannot handle signals: {error}")))?;
    tell(format_args!("reading up to {} messages, for at most {:?}", request.limit, args.timeout));
    let captured = sample::capture_messages(request, &|| timer.is_finished())?;
    tell(format_args!("messages received: {}", captured.messages.len()));

    // A recording is useful even if no columns can be inferred.
    if let Some(path) = &args.save {
        save_messages(&captured.messages, path)?;
    }

    let mut table = sample::infer_message_table(request, &captured.messages)?;
    table.notes.extend(captured.notes);
    Ok(table)
}

/// Starts a thread that finishes after `timeout`, or at Ctrl-C.
fn start_timer(timeout: Duration) -> std::io::Result<std::thread::JoinHandle<()>> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let mut interrupts = runtime.block_on(async { signal(SignalKind::interrupt()) })?;

    std::thread::Builder::new().spawn(move || {
        runtime.block_on(async {
            tokio::select! {
                _ = interrupts.recv() => {}
                () = tokio::time::sleep(timeout) => {}
            }
        });
    })
}

fn save_messages(messages: &[RecordedMessage], path: &Path) -> Result<(), Error> {
    File::create(path)
        .and_then(|file| write_recording(messages, &mut BufWriter::new(file)))
        .map_err(|error| Error::invalid(format!("cannot write {}: {error}", path.display())))?;

    tell(format_args!("saved to {}", path.display()));
    Ok(())
}

/// Plans a query of the table, so that only valid SQL is printed.
fn check_statement(table: &SampledTable) -> Result<(), Exit> {
    let sql = format!("{}SELECT * FROM `{}`", table.format_statement(), table.name.replace('`', "``"));
    let planned = embedded::plan(&sql, &BTreeMap::new(), "sample", None);
    planned.map(drop).map_err(|error| Exit::Usage(format!("the inferred table is not valid: {error}")))
}

fn build_document(table: &SampledTable) -> serde_json::Value {
    let columns = table.columns.iter().map(|column| {
        json!({"name": column.name, "type": column.format_type(), "metadata": column.metadata, "comment": column.comment})
    });
    let watermark = table.watermark.as_ref().map(|it| json!({"column": it.column, "delay_seconds": it.delay_seconds}));

    json!({
        "name": table.name,
        "columns": columns.collect::<Vec<_>>(),
        "watermark": watermark,
        "options": table.options,
        "notes": table.notes,
        "rows": table.rows,
        "sql": table.format_statement(),
    })
}
