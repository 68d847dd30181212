//! The model inspector for tests whose SQL has no models.

use crate::planner::ModelInspector;
use ef_proto::plan::ModelSpec;
use ef_proto::schema::Schema;
use std::collections::BTreeMap;

pub struct NoModels;

impl ModelInspector for NoModels {
    fn inspect_model(
        &self,
        _: &str,
        _: &Schema,
        _: &Schema,
        _: &BTreeMap<String, String>,
    ) -> Result<ModelSpec, String> {
        Err("there is no runtime".into())
    }
}
