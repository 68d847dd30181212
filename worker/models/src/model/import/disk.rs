//! Reads model files within the size limit. A model may name other files, but only regular files in its own folder:
//! otherwise registering a downloaded model could copy any local file into the registry.

use super::document::quoted;
use ef_registry::FILE_BYTES_MAX;
use std::fs::File;
use std::io::Read;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Component, Path};

pub fn check_size(bytes: u64) -> Result<(), String> {
    if bytes > FILE_BYTES_MAX {
        Err(format!("is larger than {} MB, the limit for a model", FILE_BYTES_MAX >> 20))
    } else {
        Ok(())
    }
}

/// Reads a file or pipe that the user has named.
pub fn read(path: &Path) -> Result<Vec<u8>, String> {
    read_all(File::open(path).map_err(|error| error.to_string())?)
}

/// Reads a file that a model in `folder` has named.
pub fn read_in(folder: &Path, name: &str) -> Result<Vec<u8>, String> {
    let bytes = open_in(folder, name).and_then(|(file, _)| read_all(file));
    bytes.map_err(|why| format!("cannot read its file {}: {why}", quoted(name)))
}

/// Opens a file that a model in `folder` has named, and returns it with its length.
pub fn open_in(folder: &Path, name: &str) -> Result<(File, u64), String> {
    let mut parts = Path::new(name).components().filter(|part| *part != Component::CurDir);
    let (Some(Component::Normal(name)), None) = (parts.next(), parts.next()) else {
        return Err("only the name of a file in the model's own folder is accepted, not a path".into());
    };
    // Without O_NONBLOCK, opening a named pipe would wait for a writer.
    let opened = File::options().read(true).custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK).open(folder.join(name));
    let file = opened.map_err(|error| match error.raw_os_error() {
        Some(libc::ELOOP) => "it is a symbolic link; replace the link with a copy of its target".into(),
        _ => error.to_string(),
    })?;
    let metadata = file.metadata().map_err(|error| error.to_string())?;
    if metadata.is_file() { Ok((file, metadata.len())) } else { Err("it is not a regular file".into()) }
}

fn read_all(file: File) -> Result<Vec<u8>, String> {
    let length = file.metadata().map_err(|error| error.to_string())?.len();
    check_size(length)?;
    let mut bytes = Vec::with_capacity(length as usize);
    // A pipe reports no length, so the read is limited too.
    file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes).map_err(|error| error.to_string())?;
    check_size(bytes.len() as u64)?;
    Ok(bytes)
}
