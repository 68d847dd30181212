//! Model files embedded in the running standalone binary. A plan finds them by digest, whatever path it names.

use ef_columns::sync::lock;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::{Arc, Mutex};

/// The location of a model file inside the standalone binary. It is read only when a subtask loads it.
pub struct EmbeddedModel {
    pub digest: String,
    pub file: Arc<File>,
    pub offset: u64,
    pub length: usize,
}

static CARRIED: Mutex<Vec<EmbeddedModel>> = Mutex::new(Vec::new());

pub fn add(model: EmbeddedModel) {
    lock(&CARRIED).push(model);
}

/// Reads an embedded model. None if the binary has no model with this digest.
pub(super) fn bytes(digest: &str) -> Option<io::Result<Vec<u8>>> {
    let all = lock(&CARRIED);
    let model = all.iter().find(|model| model.digest == digest)?;
    let mut bytes = vec![0; model.length];
    Some(model.file.read_exact_at(&mut bytes, model.offset).map(|()| bytes))
}
