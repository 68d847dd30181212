//! The OPC UA source against node-opcua, open62541 and asyncua.

mod discovery;
mod limits;
mod open62541;
mod operation;
mod outages;
mod recovery;
mod sample;
mod values;
