//! Infers the table of a file, directory or glob, and validates it with the real source.

use super::declaration::{add_format, declare_table, open_source, parse_options, try_inferences};
use super::disorder::DisorderMeter;
use crate::error::{Error, Result};
use crate::format::infer::{
    FormatInference, InferredColumn, InferredFormat, ObservedRows, TextInput, detect_text_format, is_declarable,
};
use ef_connectors::filesystem::{SampledFile, read_parquet_columns};
use ef_connectors::recording::is_recording;
use ef_connectors::sample::{SampleRequest, SampledTable};
use ef_connectors::{PollResult, SubtaskContext};
use ef_proto::schema::{DataType, Field};
use std::io::Read;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// A limited sample takes at least this many rows from each file that it opens.
const FILE_ROWS_MIN: u64 = 1_000;
const SIGNATURE_BYTES: u64 = 256;
/// Each file may have a different note.
const NOTES_MAX: usize = 32;

/// Infers the table `name` for a query of a file, directory or glob; [`SampledTable::format_line`] declares it. All rows are
/// examined, so no later row can contradict a type. Numbers are DOUBLE, except for ids and very large integers. The
/// caller shows the table's `notes`.
pub fn infer_file_table(name: &str, path: &str) -> Result<SampledTable> {
    let mut table = sample_files(&SampleRequest {
        options: [("connector".into(), "filesystem".into()), ("path".into(), path.into())].into(),
        context: SubtaskContext::for_table("sample", name),
        clock: Arc::new(|| 0),
        limit: u64::MAX,
    })?;

    // The user sees no declaration, but must know of numbers or dates that are compared as strings.
    for column in table.columns.iter().filter(|column| !column.ty.is_timestamp()) {
        if let Some(comment) = &column.comment {
            table.notes.push(format!("column `{}` is {}: {comment}", column.name, column.format_type()));
        }
    }
    Ok(table)
}

pub fn sample_files(request: &SampleRequest) -> Result<SampledTable> {
    let path = request.find_option("path").unwrap_or_default();
    let is_remote = path.contains("://") && !path.starts_with("file://");
    if request.find_option("format").map_or(is_remote, |format| format == "parquet") {
        return sample_parquet(request);
    }

    let all_files = SampledFile::list(parse_options(request, &request.options))?;
    let files = &all_files[..all_files.len().min(count_files_max(request))];
    let format = match request.find_option("format") {
        Some(format) => format,
        None => detect_common_format(request, files)?,
    };

    let mut table = match format {
        "parquet" => sample_parquet(request)?,
        "raw" => sample_known_columns(request, "raw", vec![Field::new("line", DataType::String, true)])?,
        _ => try_inferences(&add_format(request, format), &|inference| sample_text(request, files, inference))?,
    };
    if files.len() < all_files.len() {
        table.notes.push(format!("only the first {} of {} files were examined", files.len(), all_files.len()));
    }
    Ok(table)
}

fn count_files_max(request: &SampleRequest) -> usize {
    request.limit.div_ceil(FILE_ROWS_MIN).try_into().unwrap_or(usize::MAX)
}

fn detect_common_format(request: &SampleRequest, files: &[SampledFile]) -> Result<&'static str> {
    let mut first = None;

    for file in files {
        let Some(format) = detect_format(request, file).map_err(|error| name_file(file, &error))? else { continue };
        let (first_path, first_format) = *first.get_or_insert((file.path(), format));
        if format != first_format {
            return Err(Error::invalid(format!(
                "\"{first_path}\" is {first_format}, but \"{}\" is {format}; select the files of one table with a glob",
                file.path()
            )));
        }
    }
    first.map(|(_, format)| format).ok_or_else(|| report_no_rows(request))
}

/// None for an empty file.
fn detect_format(request: &SampleRequest, file: &SampledFile) -> Result<Option<&'static str>> {
    let mut signature = Vec::new();
    file.open()?
        .take(SIGNATURE_BYTES)
        .read_to_end(&mut signature)
        .map_err(|error| Error::invalid(error.to_string()))?;
    if signature.starts_with(b"PAR1\x15") {
        return Ok(Some("parquet"));
    }
    if is_recording(&signature) {
        return Err(Error::invalid("it is a recording of messages, which only `efctl test` reads"));
    }

    let name = Path::new(file.path()).file_name().unwrap_or_default().to_string_lossy().to_lowercase();
    let by_extension = name.split('.').skip(1).filter_map(find_format_of_extension).last();
    let by_content = detect_text_format(&mut TextInput::new(&mut file.open()?), &request.options)?;
    Ok(by_content.map(|format| by_extension.filter(|_| format != "json").unwrap_or(format)))
}

fn find_format_of_extension(extension: &str) -> Option<&'static str> {
    match extension {
        "csv" | "tsv" => Some("csv"),
        "json" | "jsonl" | "ndjson" => Some("json"),
        _ => None,
    }
}

fn sample_text(
    request: &SampleRequest,
    files: &[SampledFile],
    inference: &mut dyn FormatInference,
) -> Result<SampledTable> {
    let rows_max = request.limit.div_ceil(files.len().max(1) as u64);
    let mut parts = Vec::new();

    for file in files {
        let observed = file.open().and_then(|mut it| inference.observe_input(&mut TextInput::new(&mut it), rows_max));
        parts.push((file.path(), observed.map_err(|error| name_file(file, &error))?));
    }

    let path = request.find_option("path").unwrap_or_default();
    let declared = inference.infer_format().and_then(|inferred| declare_table(request, inferred));
    let mut table = declared.map_err(|error| error.with_message(format!("path \"{path}\": {error}")))?;
    if parts.iter().any(|(_, observed)| *observed != ObservedRows::All) {
        table.notes.push(format!("only the first {rows_max} rows of a file were examined; --limit examines more"));
    }

    validate_table(request, &mut table, &parts)?;
    if table.rows == 0 { Err(report_no_rows(request)) } else { Ok(table) }
}

fn sample_parquet(request: &SampleRequest) -> Result<SampledTable> {
    let options = parse_options(request, &add_format(request, "parquet"));
    let fields = read_parquet_columns(options, &request.context, count_files_max(request))?;
    sample_known_columns(request, "parquet", fields)
}

fn sample_known_columns(request: &SampleRequest, format: &str, fields: Vec<Field>) -> Result<SampledTable> {
    let mut inferred = InferredFormat { options: add_format(request, format), ..InferredFormat::default() };
    for Field { name, ty, .. } in fields {
        if is_declarable(&name) && has_declarable_fields(&ty) {
            inferred.columns.push(InferredColumn { name, ty, comment: None });
        } else {
            inferred
                .notes
                .push(format!("column {name:?} is not read, because SQL cannot name it or one of its fields"));
        }
    }

    // The types are certain, so only a watermark needs more than a few rows.
    let has_times = inferred.columns.iter().any(|column| column.ty.is_timestamp());
    let observed = ObservedRows::First(if has_times { request.limit } else { FILE_ROWS_MIN });

    let mut table = declare_table(request, inferred)?;
    validate_table(request, &mut table, &[(request.find_option("path").unwrap_or_default(), observed)])?;
    Ok(table)
}

fn has_declarable_fields(ty: &DataType) -> bool {
    match ty {
        DataType::Row(fields) => fields.iter().all(|it| is_declarable(&it.name) && has_declarable_fields(&it.ty)),
        DataType::Array(item) => has_declarable_fields(item),
        DataType::Map(key, value) => has_declarable_fields(key) && has_declarable_fields(value),
        _ => true,
    }
}

/// Decodes the observed rows of each path, and adds the source's notices and a watermark to the table.
fn validate_table(request: &SampleRequest, table: &mut SampledTable, parts: &[(&str, ObservedRows)]) -> Result<()> {
    let mut meter = DisorderMeter::new(table);
    for (path, observed) in parts {
        // No row of a query may be late, even if its file is opened after the others have ended.
        if request.limit < u64::MAX {
            meter.start_partition();
        }
        decode_rows(request, table, path, *observed, &mut meter)?;
    }

    table.watermark = meter.suggest_watermark();
    Ok(())
}

fn decode_rows(
    request: &SampleRequest,
    table: &mut SampledTable,
    path: &str,
    observed: ObservedRows,
    meter: &mut DisorderMeter,
) -> Result<()> {
    let mut bounded = table.clone();
    bounded.options.insert("path".into(), path.into());
    bounded.options.remove("source.monitor-interval");
    // The splits of a file would be read in turns, which would look like disorder.
    if bounded.options["format"] != "parquet" {
        bounded.options.insert("source.split-size".into(), "1024 gb".into());
    }

    let mut source = open_source(request, &bounded)?;
    let mut notes = Vec::new();
    let mut rows = 0;
    while !matches!(observed, ObservedRows::First(rows_max) if rows >= rows_max) {
        match source.poll(&[])? {
            PollResult::Batch(decoded) => {
                meter.observe_batch(&decoded.batch);
                rows += decoded.batch.num_rows() as u64;
                notes.extend(decoded.field_error);
            }
            PollResult::Wait(wait_ms) => std::thread::sleep(Duration::from_millis(wait_ms.min(1))),
            PollResult::End => break,
            _ => {}
        }
    }

    table.rows += rows;
    for note in source.take_notices().into_iter().map(|notice| notice.message).chain(notes) {
        if table.notes.len() < NOTES_MAX && !table.notes.contains(&note) {
            table.notes.push(note);
        }
    }
    Ok(())
}

fn name_file(file: &SampledFile, error: &Error) -> Error {
    error.with_message(format!("file \"{}\": {error}", file.path()))
}

fn report_no_rows(request: &SampleRequest) -> Error {
    let path = request.find_option("path").unwrap_or_default();
    Error::invalid(format!("path \"{path}\": there are no rows to infer the columns from"))
}
