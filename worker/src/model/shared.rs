//! The models that this process has loaded. All subtasks and jobs that score with one file and the same columns share one
//! [`Runner`], which goes with its last user.

use super::runner::Runner;
use crate::connector::sync::lock;
use crate::error::Result;
use ef_proto::plan::Model;
use std::sync::{Arc, Mutex, Weak};

static LOADED: Mutex<Vec<(Model, Weak<Runner>)>> = Mutex::new(Vec::new());

/// One model is loaded at a time: loading takes several times the memory of the file.
static LOADING: Mutex<()> = Mutex::new(());

/// `model` with the digest of its file.
pub fn find(model: &Model) -> Option<Arc<Runner>> {
    let mut loaded = lock(&LOADED);
    loaded.retain(|(_, runner)| runner.strong_count() > 0);
    loaded.iter().filter(|(known, _)| known == model).find_map(|(_, runner)| runner.upgrade())
}

/// Calls `load` unless the model is loaded. Blocks.
pub fn find_or(model: &Model, load: impl FnOnce() -> Result<Runner>) -> Result<Arc<Runner>> {
    if let Some(runner) = find(model) {
        return Ok(runner);
    }
    let _turn = lock(&LOADING);
    if let Some(runner) = find(model) {
        return Ok(runner);
    }
    let runner = Arc::new(load()?);
    lock(&LOADED).push((model.clone(), Arc::downgrade(&runner)));
    Ok(runner)
}
