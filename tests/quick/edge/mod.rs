//! Jobs that span a cloud and its sites.

pub mod offline_gateway;
