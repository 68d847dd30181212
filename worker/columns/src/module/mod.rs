//! User-defined functions: the WebAssembly modules of plans, compiled once per process and called per batch.
//!
//! A module sees only its arguments: no files, no network, no clock. `columns.rs` describes the layout of columns in
//! its memory. A call must not rely on earlier calls: instances are pooled, and one that failed is discarded.
//! Only a process table function has an instance of its own in each subtask, and is called per row.

mod arrays;
#[cfg(feature = "wasm")]
mod columns;
pub mod native;
pub mod process;
mod rows;
#[cfg(not(feature = "wasm"))]
#[path = "missing.rs"]
mod sandbox;
#[cfg(feature = "wasm")]
mod sandbox;
mod template;

use crate::error::{Error, Result};
use arrow_array::ArrayRef;
use ef_proto::function::module::{is_native, of_reference};
use ef_proto::schema::DataType;
use process::ProcessInstance;
use sandbox::Sandbox;
use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, LazyLock, Mutex, PoisonError, Weak};

/// A loaded module of user-defined functions: native code, or WebAssembly in a sandbox.
enum Module {
    /// The functions are linked into this binary.
    Native(Vec<u8>),
    Sandboxed(Sandbox),
}

impl Module {
    fn new(code: &[u8]) -> Result<Module> {
        if is_native(code) { Ok(Module::Native(code.to_vec())) } else { Sandbox::compile(code).map(Module::Sandboxed) }
    }

    fn is(&self, code: &[u8]) -> bool {
        match self {
            Module::Native(own) => own == code,
            Module::Sandboxed(sandbox) => sandbox.is(code),
        }
    }
}

/// The loaded modules of user-defined functions, by digest. An entry lives as long as some running job uses it.
static MODULES: LazyLock<Mutex<HashMap<String, Weak<Module>>>> = LazyLock::new(Mutex::default);

/// A guard that keeps a plan's WebAssembly modules loaded. The plan's operators can find their user-defined functions
/// as long as it exists.
#[derive(Clone)]
pub struct LoadedModules(#[expect(dead_code, reason = "keeps the modules alive for lookups by name")] Vec<Arc<Module>>);

impl LoadedModules {
    pub fn load(plan: &BTreeMap<String, Vec<u8>>) -> Result<LoadedModules> {
        let mut held = Vec::with_capacity(plan.len());
        for (digest, code) in plan {
            let mut known = MODULES.lock().unwrap_or_else(PoisonError::into_inner);
            known.retain(|_, module| module.strong_count() > 0);
            let module = match known.get(digest).and_then(Weak::upgrade) {
                Some(module) if module.is(code) => module,
                Some(_) => {
                    return Err(Error::invalid(format!(
                        "two user-defined function modules have the same digest {digest}"
                    )));
                }
                None => Arc::new(Module::new(code)?),
            };

            known.insert(digest.clone(), Arc::downgrade(&module));
            held.push(module);
        }
        Ok(LoadedModules(held))
    }
}

/// An argument column of a user-defined function: one value per row, or per group.
pub type UdfColumn = ArrayRef;

/// A handle to a user-defined function in a loaded WebAssembly or native module.
#[derive(Clone)]
pub struct ModuleFunction {
    name: String,
    module: Arc<Module>,
}

impl ModuleFunction {
    /// Finds a function by its reference in the plan.
    pub fn find(reference: &str) -> Result<ModuleFunction> {
        let known = MODULES.lock().unwrap_or_else(PoisonError::into_inner);
        let found = of_reference(reference).and_then(|(name, digest)| Some((name, known.get(digest)?.upgrade()?)));
        let (name, module) =
            found.ok_or_else(|| Error::invalid(format!("the plan has no module with the function `{reference}`")))?;
        Ok(ModuleFunction { name: name.into(), module })
    }

    /// Creates an instance of a process table function.
    pub fn instantiate_process(&self) -> std::result::Result<Box<dyn ProcessInstance>, String> {
        match self.module.as_ref() {
            Module::Native(declarations) => native::instantiate_process(&self.name, declarations),
            Module::Sandboxed(sandbox) => sandbox.instantiate_process(&self.name),
        }
    }

    /// Calls a user-defined function: the module's export named after the function plus the suffix `end`. An aggregate
    /// takes two lists of columns, its states (one per group) and its arguments (one per row). The result has as many
    /// rows as the first list.
    pub fn call(
        &self,
        end: &str,
        (columns, rows): (&[UdfColumn], usize),
        more: Option<(&[UdfColumn], usize)>,
        ty: &DataType,
    ) -> std::result::Result<ArrayRef, String> {
        match self.module.as_ref() {
            Module::Native(_) => native::call(&self.name, columns, rows, ty),
            Module::Sandboxed(sandbox) => sandbox.call(&format!("{}{end}", self.name), (columns, rows), more, ty),
        }
    }
}

#[cfg(all(test, feature = "wasm"))]
mod tests;
