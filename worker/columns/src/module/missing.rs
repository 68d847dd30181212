//! The stub of the sandbox, for builds without the feature `wasm`.

use super::process::ProcessInstance;
use crate::error::{Error, Result};
use arrow_array::ArrayRef;
use ef_proto::schema::DataType;

/// A stub for builds without WebAssembly support, which rejects every module.
pub struct Sandbox;

impl Sandbox {
    pub fn compile(_code: &[u8]) -> Result<Sandbox> {
        Err(Error::not_built("CREATE FUNCTION (cargo feature `wasm`)"))
    }

    pub fn is(&self, _code: &[u8]) -> bool {
        false
    }

    pub fn instantiate_process(&self, _name: &str) -> std::result::Result<Box<dyn ProcessInstance>, String> {
        Err("this build has no user-defined functions".into())
    }

    pub fn call(
        &self,
        name: &str,
        _columns: (&[ArrayRef], usize),
        _more: Option<(&[ArrayRef], usize)>,
        _ty: &DataType,
    ) -> std::result::Result<ArrayRef, String> {
        Err(format!("{name}: this build has no user-defined functions"))
    }
}
