//! The OPC UA source against node-opcua and asyncua.

mod limits;
mod operation;
mod outages;
mod recovery;
mod sample;
mod values;
