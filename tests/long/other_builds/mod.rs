//! Tests that need a second build of EdgeFlow. Each has a recipe that provides it, and `make test-long` leaves them out.

mod arm64;
mod arm_functions;
mod last_release;
