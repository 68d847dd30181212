//! Reads job specifications: `StreamJob` documents, which Kubernetes accepts too, and plain SQL files.

use crate::submit::{PreparedSubmission, prepare};
use ef_client::includes::expand_includes;
use ef_proto::wire::generated::control::JobSpec;
use serde::Deserialize;
use serde::de::IgnoredAny;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

pub const API_VERSION: &str = "edgeflow.io/v1";

/// Maximum size of a file, which is four times that of a job's SQL.
const FILE_BYTES_MAX: u64 = 1 << 20;
/// Maximum depth of directories, which also ends a loop of links.
const DEPTH_MAX: usize = 16;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct StreamJobDocument {
    api_version: String,
    kind: String,
    metadata: Metadata,
    spec: StreamJobSpec,
    #[serde(default, rename = "status")]
    _status: Option<IgnoredAny>,
}

#[derive(Deserialize)]
struct Metadata {
    name: String,
}

/// The type of any Kubernetes document.
#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct DocumentType {
    api_version: String,
    kind: String,
    /// Only the files of `efctl test` have this field.
    tests: Option<IgnoredAny>,
}

impl DocumentType {
    /// Whether the document is for another tool. A StreamJob with one mistake in its type is not.
    fn is_foreign(&self) -> bool {
        let is_ours = self.api_version.contains("edgeflow") || self.kind.eq_ignore_ascii_case("StreamJob");
        !is_ours && !self.api_version.is_empty() && !self.kind.is_empty()
    }
}

/// The contents of the files that `efctl apply` was given.
#[derive(Default)]
pub struct SpecFiles {
    pub jobs: Vec<JobSpec>,
    /// The errors of the jobs that cannot be planned.
    pub invalid: Vec<String>,
    /// A notice for each document that is meant for another tool.
    pub skipped: Vec<String>,
}

/// The `spec` of a `StreamJob`. The CRD in deploy/helm has the same fields, except for `sqlFile`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct StreamJobSpec {
    sql: Option<String>,
    sql_file: Option<PathBuf>,
    variables: BTreeMap<String, String>,
    parallelism: Option<u32>,
    state: DesiredState,
    allow_state_loss: String,
    from_savepoint: String,
    ignore_state_of: Option<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum DesiredState {
    #[default]
    Running,
    Suspended,
}

impl StreamJobSpec {
    pub fn is_suspended(&self) -> bool {
        self.state == DesiredState::Suspended
    }

    /// Expands the includes of SQL from the file `path`, and adds their files to `referenced`. The Kubernetes operator omits
    /// this step, because a resource must not read the operator's files.
    fn expand_includes(mut self, path: &Path, referenced: &mut Vec<Option<PathBuf>>) -> Result<StreamJobSpec, String> {
        if let Some(sql) = &mut self.sql {
            let expanded = expand_includes(sql, Some(path))?;
            referenced.extend(expanded.included.into_iter().map(Some));
            *sql = expanded.sql;
        }
        Ok(self)
    }

    /// Plans the SQL, so that errors have a line and a column. `name` is the job's name, or with `is_default` the name
    /// that it has unless its SQL sets one.
    pub fn prepare(self, name: &str, is_default: bool) -> Result<JobSpec, String> {
        let suspended = self.is_suspended();
        let StreamJobSpec { sql, variables: vars, parallelism, allow_state_loss, from_savepoint, .. } = self;
        if parallelism.is_some_and(|parallelism| !(1..=1024).contains(&parallelism)) {
            return Err("`parallelism` must be from 1 to 1024".into());
        }

        // A checkout on Windows must not count as a change.
        let sql = sql.ok_or("`spec` needs `sql` or `sqlFile`")?.replace("\r\n", "\n");
        let named = (!is_default).then(|| name.to_string());
        let PreparedSubmission { sql, name, models, .. } = prepare(sql, name.into(), named, &vars, parallelism)?;

        Ok(JobSpec {
            name,
            sql,
            vars,
            models,
            parallelism,
            suspended,
            allow_state_loss,
            from_savepoint,
            uid: String::new(),
            ignore_state_of: self.ignore_state_of.into_iter().collect(),
        })
    }
}

fn text_of(path: &Path) -> Result<String, String> {
    let failed = |error| format!("cannot read {}: {error}", path.display());
    if std::fs::metadata(path).map_err(failed)?.len() > FILE_BYTES_MAX {
        return Err(format!("{} has more than {FILE_BYTES_MAX} bytes", path.display()));
    }
    let text = String::from_utf8(std::fs::read(path).map_err(failed)?).ok().filter(|text| !text.contains('\0'));
    let text = text.ok_or_else(|| format!("{} is not UTF-8 text; save it as UTF-8", path.display()))?;
    Ok(text.trim_start_matches('\u{feff}').into())
}

fn describe(error: &serde_saphyr::Error, text: &str) -> String {
    let message = error.without_snippet().render_with_formatter(&serde_saphyr::UserMessageFormatter);
    let message = message.replace("invalid u32", "expected an integer without quotes");
    match text.lines().position(|line| line.contains('\u{a0}')) {
        Some(index) => {
            format!("{message}; line {} has a no-break space (U+00A0), which YAML does not read as a space", index + 1)
        }
        None => message,
    }
}

fn extension(path: &Path) -> String {
    path.extension().unwrap_or_default().to_string_lossy().to_ascii_lowercase()
}

/// Lists the specification files below a directory, except for hidden ones.
fn collect(path: &Path, depth: usize, files: &mut Vec<PathBuf>) -> Result<(), String> {
    if !path.is_dir() {
        files.extend(
            (depth == 0 || ["sql", "yaml", "yml", "json"].contains(&extension(path).as_str())).then(|| path.into()),
        );
        return Ok(());
    }

    if depth == DEPTH_MAX {
        return Err(format!("{} is more than {DEPTH_MAX} directories deep", path.display()));
    }

    let entries = std::fs::read_dir(path).and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect());
    let mut entries: Vec<PathBuf> = entries.map_err(|error| format!("cannot read {}: {error}", path.display()))?;
    entries.retain(|entry| entry.file_name().is_some_and(|name| !name.as_encoded_bytes().starts_with(b".")));
    entries.sort();
    entries.iter().try_for_each(|entry| collect(entry, depth + 1, files))
}

fn is_job_test(text: &str) -> bool {
    let types: Vec<DocumentType> = serde_saphyr::from_multiple(text).unwrap_or_default();
    matches!(types.as_slice(), [only] if only.tests.is_some() && only.api_version.is_empty() && only.kind.is_empty())
}

/// Parses the StreamJobs of a file, and adds its other Kubernetes documents to `skipped`.
fn parse_documents(path: &Path, text: &str, skipped: &mut Vec<String>) -> Result<Vec<StreamJobDocument>, String> {
    // This file may omit its type.
    if path.file_stem().is_some_and(|stem| stem == "kustomization") {
        return Ok(Vec::new());
    }

    let types: Vec<DocumentType> = serde_saphyr::from_multiple(text).unwrap_or_default();
    if !types.iter().any(DocumentType::is_foreign) {
        let documents = serde_saphyr::from_multiple(text).map_err(|error| describe(&error, text))?;
        return if documents.is_empty() { Err("the file has no StreamJob".into()) } else { Ok(documents) };
    }

    let values: Vec<serde_json::Value> = serde_saphyr::from_multiple(text).map_err(|error| describe(&error, text))?;
    let mut documents = Vec::new();
    for (number, (document_type, value)) in (1..).zip(types.iter().zip(values)) {
        if document_type.is_foreign() {
            skipped.push(format!("{}: skipping a document of kind {:?}", path.display(), document_type.kind));
        } else {
            documents.push(serde_json::from_value(value).map_err(|error| format!("document {number}: {error}"))?);
        }
    }
    Ok(documents)
}

/// Reads all specifications. A SQL file that no other file refers to is a job of its own, so a `StreamJob` that cannot be
/// parsed fails the whole call.
pub fn read(paths: &[PathBuf]) -> Result<SpecFiles, String> {
    let mut contents = SpecFiles::default();
    let mut files = Vec::new();
    paths.iter().try_for_each(|path| collect(path, 0, &mut files))?;
    let (sql_files, manifests): (Vec<PathBuf>, Vec<PathBuf>) =
        files.into_iter().partition(|path| extension(path) == "sql");
    let mut specs = Vec::new();
    let mut referenced = Vec::new();

    for path in &manifests {
        let wrong = |error: String| format!("{}: {error}", path.display());
        let text = text_of(path)?;
        // A test that is named in place of its job is an error, because --prune would stop that job.
        if !paths.contains(path) && is_job_test(&text) {
            continue;
        }

        let documents = parse_documents(path, &text, &mut contents.skipped).map_err(wrong)?;
        for StreamJobDocument { api_version, kind, metadata: Metadata { name }, mut spec, .. } in documents {
            if (api_version.as_str(), kind.as_str()) != (API_VERSION, "StreamJob") {
                return Err(wrong(format!(
                    "found `{api_version}` `{kind}`; only `{API_VERSION}` `StreamJob` is accepted"
                )));
            }

            if name.trim().is_empty() || name.contains(char::is_control) {
                return Err(wrong(format!("`metadata.name` is {name:?}; it must be one line of visible characters")));
            }

            let sql_file = spec.sql_file.take().map(|file| path.with_file_name(file));
            if let Some(file) = &sql_file {
                if spec.sql.replace(text_of(file).map_err(wrong)?).is_some() {
                    return Err(wrong(format!("job `{name}` has both `sql` and `sqlFile`")));
                }
                referenced.push(file.canonicalize().ok());
            }

            let expanded = spec.expand_includes(sql_file.as_ref().unwrap_or(path), &mut referenced);
            match expanded.and_then(|spec| spec.prepare(&name, false)) {
                Ok(spec) => specs.push((path, spec)),
                Err(error) => contents.invalid.push(wrong(format!("job `{name}`: {error}"))),
            }
        }
    }

    let mut plain_jobs = Vec::new();
    for path in &sql_files {
        let spec = StreamJobSpec { sql: Some(text_of(path)?), ..StreamJobSpec::default() };
        plain_jobs.push((path, spec.expand_includes(path, &mut referenced)));
    }

    for (path, expanded) in plain_jobs.into_iter().filter(|(path, _)| !referenced.contains(&path.canonicalize().ok())) {
        match expanded.and_then(|spec| spec.prepare(&path.file_stem().unwrap_or_default().to_string_lossy(), true)) {
            Ok(spec) => specs.push((path, spec)),
            Err(error) => contents.invalid.push(format!("{}: {error}", path.display())),
        }
    }

    let mut names = BTreeMap::new();
    for (path, spec) in &specs {
        if let Some(first) = names.insert(&spec.name, path) {
            return Err(format!("{} and {} both specify the job `{}`", first.display(), path.display(), spec.name));
        }
    }
    Ok(SpecFiles { jobs: specs.into_iter().map(|(_, spec)| spec).collect(), ..contents })
}
