//! Scripts and stored data of earlier releases keep working.

pub mod interfaces;
pub mod scripts;
pub mod stored_data;
pub mod upkeep;
