//! Model files inside the file of the running program. A plan finds them by their digest, whatever path it names.

use crate::connector::sync::lock;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::{Arc, Mutex};

/// A model's bytes stay in the file until a subtask loads them.
pub struct Carried {
    pub digest: String,
    pub file: Arc<File>,
    pub offset: u64,
    pub length: usize,
}

static CARRIED: Mutex<Vec<Carried>> = Mutex::new(Vec::new());

pub fn add(model: Carried) {
    lock(&CARRIED).push(model);
}

/// None: the program has no such model.
pub(super) fn bytes(digest: &str) -> Option<io::Result<Vec<u8>>> {
    let all = lock(&CARRIED);
    let model = all.iter().find(|model| model.digest == digest)?;
    let mut bytes = vec![0; model.length];
    Some(model.file.read_exact_at(&mut bytes, model.offset).map(|()| bytes))
}
