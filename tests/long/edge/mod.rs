//! Jobs that span a cloud and its sites.

mod cold_stores;
mod faults;
mod held_rows;
mod late_joiners;
mod long_outages;
mod missing_sites;
mod modbus;
mod opcua;
mod regions;
mod restore;
mod revisions;
mod site_management;
mod small_disk;
mod time_series;
mod trial;
pub mod unattended;
pub mod wrong_clocks;
