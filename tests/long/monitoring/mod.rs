//! Alerts, findings and traces.

mod alerts;
