//! Distinguishes a failure of a device from a row that cannot be scored. Such a row gets NULL outputs, because a restart would
//! only read it again. A device's failure fails the task, and the rows are scored after the restart.

use crate::error::{Error, ErrorCode};

pub fn build_device_error(cause: &str) -> Error {
    Error::new(ErrorCode::Unavailable, format!("the device has failed: {cause}"))
}

pub fn is_device_error(error: &Error) -> bool {
    error.code == ErrorCode::Unavailable
}
