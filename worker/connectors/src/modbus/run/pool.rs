//! What the Modbus tables of a process share: one thread, and one connection per endpoint. Many devices accept only one
//! connection, and a serial line carries one request at a time.

use super::connection::ModbusConnection;
use crate::error::{ErrorContext, Result};
use crate::modbus::endpoint::ModbusEndpoint;
use crate::sync::lock;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};
use tokio::runtime::{Builder, Handle};

/// The lock is fair, so the tables take turns.
pub type SharedConnection = tokio::sync::Mutex<ModbusConnection>;

static RUNTIME: Mutex<Option<Handle>> = Mutex::new(None);
static CONNECTIONS: Mutex<BTreeMap<String, Weak<SharedConnection>>> = Mutex::new(BTreeMap::new());

/// The runtime on which all connections are used. Its thread starts at the first call.
pub fn share_runtime() -> Result<Handle> {
    let mut shared = lock(&RUNTIME);
    if let Some(handle) = &*shared {
        return Ok(handle.clone());
    }

    let failed = || "cannot start a thread".to_owned();
    let runtime = Builder::new_current_thread().enable_all().build().unavailable(failed)?;
    let handle = runtime.handle().clone();
    let thread = std::thread::Builder::new().name("modbus".into());
    thread.spawn(move || runtime.block_on(std::future::pending::<()>())).unavailable(failed)?;

    Ok(shared.insert(handle).clone())
}

/// The endpoint's connection, which closes with its last table.
pub fn share_connection(endpoint: &ModbusEndpoint) -> Arc<SharedConnection> {
    let key = match endpoint {
        ModbusEndpoint::Network { host, port, .. } => format!("{host}:{port}"),
        ModbusEndpoint::Serial(line) => line.path.canonicalize().as_ref().unwrap_or(&line.path).display().to_string(),
    };

    let mut connections = lock(&CONNECTIONS);
    connections.retain(|_, connection| connection.strong_count() > 0);
    let connection = connections.get(&key).and_then(Weak::upgrade).unwrap_or_default();
    connections.insert(key, Arc::downgrade(&connection));
    connection
}
