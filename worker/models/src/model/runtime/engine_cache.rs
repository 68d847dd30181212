//! The directories in which TensorRT keeps the engines that it has built, which takes minutes for each.
//!
//! ONNX Runtime names an engine after the graph's structure, not its weights. So each file gets a directory of its own, or a
//! retrained version would run with the weights of its predecessor.

use std::cmp::Reverse;
use std::fs::{DirBuilder, File};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

const VARIABLE: &str = "EDGEFLOW_ENGINE_CACHE";

/// The directories that were used last are kept: those of the two sessions of sixteen versions.
const DIRECTORIES_MAX: usize = 32;

/// Creates the directory for a model file, and deletes those that have been unused for longest.
pub fn prepare_directory(file: &[u8], computes_in_fp16: bool) -> Result<PathBuf, String> {
    let in_home = || Some(std::env::home_dir()?.join(".cache/edgeflow/engines"));
    let root = std::env::var_os(VARIABLE).map(PathBuf::from).or_else(in_home).ok_or(format!("set {VARIABLE}"))?;
    let name = format!("engine-{}-{}", ef_registry::sha256(file), if computes_in_fp16 { "fp16" } else { "file" });
    create_and_prune(&root, &name)
        .map_err(|cause| format!("cannot keep engines in {} ({cause}); set {VARIABLE}", root.display()))
}

fn create_and_prune(root: &Path, name: &str) -> std::io::Result<PathBuf> {
    let directory = root.join(name);
    DirBuilder::new().recursive(true).mode(0o700).create(&directory)?;
    File::create(directory.join("used"))?;

    let entries = std::fs::read_dir(root)?.flatten();
    let others =
        entries.filter(|it| it.file_name() != name && it.file_name().as_encoded_bytes().starts_with(b"engine-"));
    let mut others: Vec<PathBuf> = others.map(|entry| entry.path()).collect();
    others.sort_by_cached_key(|path| Reverse(path.join("used").metadata().and_then(|it| it.modified()).ok()));
    for unused in others.iter().skip(DIRECTORIES_MAX - 1) {
        // Another worker may be deleting it too.
        let _ = std::fs::remove_dir_all(unused);
    }
    Ok(directory)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::{Duration, SystemTime};

    #[test]
    fn least_recently_used_engines_are_deleted_and_nothing_else() {
        let root = tempfile::tempdir().expect("a directory");
        std::fs::create_dir(root.path().join("photos")).expect("writable");
        for number in 0..40 {
            let directory = create_and_prune(root.path(), &format!("engine-{number}")).expect("writable");
            let used = SystemTime::UNIX_EPOCH + Duration::from_secs(if number == 0 { 100 } else { number });
            File::create(directory.join("used")).and_then(|file| file.set_modified(used)).expect("writable");
        }

        let kept = (0..40).filter(|number| root.path().join(format!("engine-{number}")).exists());
        assert_eq!(Vec::from_iter(kept), Vec::from_iter([0].into_iter().chain(9..40)));
        assert!(root.path().join("photos").exists());
    }
}
