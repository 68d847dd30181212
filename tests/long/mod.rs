//! The long tier, `make test-long`: Kubernetes, the browser, HDFS, the examples and soak runs, with a new seed each time.

mod access;
mod cameras;
mod cluster;
mod connectors;
mod damage;
mod database_examples;
mod edge;
mod examples;
mod growth;
mod hdfs;
mod job_tests;
mod kubernetes;
mod modbus;
mod models;
mod monitoring;
mod other_builds;
mod recovery;
mod soak;
mod sql;
mod stored_data;
mod web;
