//! Machine learning without the engine: [`model`] loads, imports and runs models, and [`learn`] trains them. The operators that
//! feed them rows and keep their state are in `ef_worker`.

pub mod learn;
pub mod model;

use ef_columns::error;
