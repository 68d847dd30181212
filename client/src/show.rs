//! Formats cluster resources for users: tables, descriptions, YAML, ages and sizes. No I/O.

pub mod access;
pub mod counters;
pub mod describe;
pub mod human;
pub mod models;
pub mod sites;
pub mod table;
pub mod tiers;
pub mod top;
pub mod views;
pub mod yaml;
