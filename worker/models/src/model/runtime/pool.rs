//! The sessions of one model in a runtime whose sessions run one call at a time.

use ef_columns::sync::lock;
use std::sync::Mutex;

/// Opens a further session when all are in use, so there are at most as many as threads that have run the model at once.
pub struct SessionPool<S> {
    idle: Mutex<Vec<S>>,
    open: Box<dyn Fn() -> Result<S, String> + Send + Sync>,
}

impl<S> SessionPool<S> {
    pub fn new(open: impl Fn() -> Result<S, String> + Send + Sync + 'static) -> Result<SessionPool<S>, String> {
        Ok(SessionPool { idle: Mutex::new(vec![open()?]), open: Box::new(open) })
    }

    pub fn with<T>(&self, work: impl FnOnce(&mut S) -> Result<T, String>) -> Result<T, String> {
        let idle = lock(&self.idle).pop();
        let mut session = idle.map_or_else(&self.open, Ok)?;
        let result = work(&mut session);
        lock(&self.idle).push(session);
        result
    }
}
