//! How the cluster's things look to a person: tables and descriptions, YAML, ages and sizes. Pure.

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
