//! Arguments that define a job before submission: its SQL file, variables and parallelism.

use ef_client::cli::key_value;
use ef_client::includes::{expand_includes, read_sql_file};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

#[derive(clap::Args)]
pub struct JobArgs {
    /// SQL file; `-` reads standard input
    #[arg(required = true)]
    file: Option<PathBuf>,
    /// Replaces ${KEY} in the file; may be given several times
    #[arg(short = 'D', value_name = "KEY=VALUE", value_parser = key_value)]
    define: Vec<(String, String)>,
    /// Parallel subtasks of each operator (default: SET 'parallelism.default', or 1)
    #[arg(short = 'p', long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1024))]
    pub parallelism: Option<u32>,
}

/// The contents of a job's SQL file, and the default job name derived from its path.
pub struct SqlFile {
    pub sql: String,
    pub name: String,
}

impl JobArgs {
    pub fn read(&self) -> Result<SqlFile, String> {
        let file = self.file.as_ref().ok_or("no SQL file is given")?;
        if file.as_os_str() == "-" {
            let sql =
                std::io::read_to_string(std::io::stdin()).map_err(|e| format!("cannot read standard input: {e}"))?;
            return Ok(SqlFile { sql: expand_includes(&sql, None)?.sql, name: "stdin".into() });
        }
        let sql = read_sql_file(file).map_err(|error| error + &advise_on_unreadable_file(file))?.sql;
        let name = file.file_stem().map_or_else(|| "job".into(), |stem| stem.to_string_lossy().into_owned());
        Ok(SqlFile { sql, name })
    }

    /// Whether `path` is the job's SQL file.
    #[cfg(feature = "small")]
    pub fn is_file(&self, path: &Path) -> bool {
        let file = self.file.as_ref().and_then(|file| file.canonicalize().ok());
        file.is_some() && file == path.canonicalize().ok()
    }

    /// Adds the remedy to a SQL error if the file is meant for another command.
    #[cfg(feature = "small")]
    pub fn explain_refusal(&self, error: String) -> String {
        let is_yaml = |file: &&PathBuf| file.extension().is_some_and(|ending| ending == "yaml" || ending == "yml");
        match self.file.as_ref().filter(is_yaml) {
            Some(file) => format!("{error}\na StreamJob is submitted with `efctl apply -f {}`", file.display()),
            None => error,
        }
    }

    pub fn vars(&self) -> BTreeMap<String, String> {
        self.define.iter().cloned().collect()
    }
}

/// The end of the error for a path that is probably something other than a SQL file.
fn advise_on_unreadable_file(path: &Path) -> String {
    let with_extension = path.with_added_extension("sql");
    if path.is_file() {
        String::new()
    } else if with_extension.is_file() {
        format!("; did you mean {}?", with_extension.display())
    } else if path.is_dir() {
        format!("; name one SQL file, or submit all with `efctl apply -f {}`", path.display())
    } else if path.to_string_lossy().to_uppercase().contains("SELECT ") {
        "; a file is expected, and `efctl run -e SQL` takes the SQL itself".into()
    } else {
        String::new()
    }
}
