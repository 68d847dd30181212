//! What users install and read: standalone binaries, packages and the manual.

pub mod manual;
pub mod package;
pub mod standalone_binaries;
