//! Recognizes directories whose live files are named by a table log. They also hold removed and uncommitted files.

use super::store::FileStore;
use crate::error::Result;
use ef_store::StoreLocation;
use std::path::Path;

/// A folder in the table's root that the format writes, and the format.
const LOGS: [(&str, &str); 4] = [
    ("_delta_log", "Delta Lake"),
    (".hoodie", "Hudi"),
    ("_spark_metadata", "Spark streaming"),
    ("metadata", "Iceberg"),
];

/// Hudi marks each partition with a file whose name starts like this, because its folder may have any name.
const HUDI_PARTITION_MARKER: &str = ".hoodie_partition_metadata";

/// The root and the format of the table whose log has a file or folder with this path. A Hudi partition counts as a root.
pub fn recognize_log(path: &str) -> Option<(String, &'static str)> {
    let (parent, name) = path.rsplit_once('/').unwrap_or(("", path));
    if name.starts_with(HUDI_PARTITION_MARKER) {
        return Some((parent.into(), "Hudi"));
    }

    let (folder, format) = LOGS.into_iter().find(|(folder, _)| path.split('/').any(|part| part == *folder))?;
    let root: Vec<&str> = path.split('/').take_while(|part| *part != folder).collect();
    (folder != "metadata" || path.ends_with(".metadata.json")).then(|| (root.join("/"), format))
}

/// The format of the table of which `path` is a partition, or the folder of data.
pub fn find_enclosing_log(path: &str, open: impl Fn(&str) -> Result<FileStore>) -> Option<&'static str> {
    // A relative path may start inside the table.
    let absolute = match StoreLocation::parse(path) {
        Ok(StoreLocation::Directory(directory)) if directory.iter().any(|part| part == "..") => {
            directory.canonicalize().ok()
        }
        Ok(StoreLocation::Directory(directory)) => std::path::absolute(directory).ok(),
        _ => None,
    };
    let path = absolute.as_deref().and_then(Path::to_str).unwrap_or(path).trim_end_matches('/');

    let mut root = path;
    while let Some((parent, folder)) = root.rsplit_once('/')
        && (folder.contains('=') || folder == "data")
    {
        root = parent;
    }
    if root == path {
        return None;
    }

    // The job may lack the permission to look there.
    let store = open(root).ok()?;
    LOGS.iter().find_map(|(folder, _)| store.list_with_log(folder).ok()?.table_logs.remove(""))
}

pub fn describe_table_log(path: &str, format: &str) -> String {
    format!(
        "'{path}' belongs to a table of {format}, whose log names its live files: reading all files may return deleted and \
         doubled rows. Export the table to plain Parquet, or set 'parquet.ignore-table-log' = 'true'"
    )
}
