//! Recognizes directories whose live files are named by a table log. They also hold removed and uncommitted files.

use super::store::FileStore;
use crate::error::Result;

/// A folder in the table's root that the format writes, and the format.
const LOGS: [(&str, &str); 4] = [
    ("_delta_log", "Delta Lake"),
    (".hoodie", "Hudi"),
    ("_spark_metadata", "Spark streaming"),
    ("metadata", "Iceberg"),
];

/// The root and the format of the table whose log has a file or folder with this path.
pub fn recognize_log(path: &str) -> Option<(String, &'static str)> {
    let (folder, format) = LOGS.into_iter().find(|(folder, _)| path.split('/').any(|part| part == *folder))?;
    let root: Vec<&str> = path.split('/').take_while(|part| *part != folder).collect();
    (folder != "metadata" || path.ends_with(".metadata.json")).then(|| (root.join("/"), format))
}

/// The format of the table of which `path` is a partition, or the folder of data.
pub fn find_enclosing_log(path: &str, open: impl Fn(&str) -> Result<FileStore>) -> Option<&'static str> {
    let path = path.trim_end_matches('/');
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
