//! The TCP connections of all listeners of this process. Together they take at most half of its file descriptors, and a
//! slow client keeps no other one out. `table` has the rules; this module gives it the time and closes sockets.
//!
//! A server reports what each connection is doing through its [`ConnectionHandle`]. A connection about which it reports
//! nothing counts as idle, and is closed.

mod socket;
mod table;

pub use socket::TrackedSocket;

use crate::{ReceivedBytes, local_account};
use rustix::process::{Resource, getrlimit};
use std::os::fd::{AsRawFd, BorrowedFd, RawFd};
use std::sync::{LazyLock, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use table::{ConnectionStage, ConnectionTable, SlotDecision};
use tokio::net::TcpStream;

/// How often a new client that has found no free slot asks again.
const SLOT_RETRY_INTERVAL: Duration = Duration::from_millis(50);

static TABLE: LazyLock<Mutex<ConnectionTable<RawFd>>> = LazyLock::new(|| Mutex::new(ConnectionTable::new()));

fn lock_table() -> MutexGuard<'static, ConnectionTable<RawFd>> {
    TABLE.lock().unwrap_or_else(PoisonError::into_inner)
}

fn read_clock_ms() -> u64 {
    #[expect(clippy::disallowed_methods, reason = "the driver's clock, which the table gets as an argument")]
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    START.elapsed().as_millis() as u64
}

/// Shuts down the sockets that `remove` takes out of the table, and returns their number. Their servers then read the
/// end of the stream, and drop them.
fn close_sockets(remove: impl FnOnce(&mut ConnectionTable<RawFd>, u64) -> Vec<RawFd>) -> usize {
    let mut table = lock_table();
    let sockets = remove(&mut table, read_clock_ms());
    for socket in &sockets {
        // SAFETY: the descriptor was in the table, and its `TrackedSocket` needs the lock that is held here to close it.
        let socket = unsafe { BorrowedFd::borrow_raw(*socket) };
        // This fails if the client has reset the connection already.
        let _ = rustix::net::shutdown(socket, rustix::net::Shutdown::Both);
    }
    sockets.len()
}

/// The most connections of this process. The other descriptors are left to the jobs.
fn read_process_limit() -> usize {
    getrlimit(Resource::Nofile).current.map_or(usize::MAX, |files| (files / 2).try_into().unwrap_or(usize::MAX))
}

/// One listener's share of the process's connections.
#[derive(Clone, Copy, Debug)]
pub struct ListenerQuota {
    id: u64,
    connections_max: usize,
}

impl ListenerQuota {
    /// Connections that are [kept](ConnectionHandle::keep) do not count towards `connections_max`.
    pub fn new(connections_max: usize) -> ListenerQuota {
        ListenerQuota { id: lock_table().create_id(), connections_max }
    }

    /// Whether over three quarters of the quota are in use.
    pub fn is_crowded(self) -> bool {
        lock_table().count(self.id) > self.connections_max / 4 * 3
    }

    /// Closes the connections whose request bodies have stalled, so that they release their memory.
    pub fn close_stalled(self) {
        close_sockets(|table, now_ms| table.remove_stalled(self.id, now_ms));
    }

    pub(crate) fn close_expired(self) {
        close_sockets(|table, now_ms| table.remove_expired(self.id, now_ms));
    }

    /// Waits until there is a free slot for a new connection, and adds it. Also returns whether another one was evicted.
    pub(crate) async fn admit(self, tcp: TcpStream) -> (TrackedSocket, bool) {
        // Ask at once: the kernel forgets the account when the client closes its socket.
        let ends = tcp.peer_addr().ok().zip(tcp.local_addr().ok());
        let is_own_account = ends.is_some_and(|(peer, own)| local_account::is_own_account(peer, own));
        let heard = ReceivedBytes::default();
        let process_max = read_process_limit();
        let mut has_evicted = false;

        loop {
            let mut admitted = None;
            let evicted = close_sockets(|table, now_ms| {
                match table.request_slot(self.id, self.connections_max, process_max, now_ms) {
                    SlotDecision::Free => {
                        admitted = Some(table.insert(self.id, tcp.as_raw_fd(), heard.clone(), now_ms))
                    }
                    SlotDecision::Evict(socket) => return vec![socket],
                    SlotDecision::Wait => {}
                }
                Vec::new()
            });

            if let Some(id) = admitted {
                return (
                    TrackedSocket { tcp, connection: ConnectionHandle { id }, heard, is_own_account },
                    has_evicted,
                );
            }
            if evicted == 0 {
                tokio::time::sleep(SLOT_RETRY_INTERVAL).await;
            } else {
                has_evicted = true;
                // Let the evicted connection's task release its descriptor.
                tokio::task::yield_now().await;
            }
        }
    }
}

/// Names a connection, so that its server can report what it is doing. The default names none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ConnectionHandle {
    id: u64,
}

impl ConnectionHandle {
    /// Exempts the connection of an authenticated gRPC client from timeouts. HTTP/2 pings detect when it is gone.
    pub fn keep(self) {
        lock_table().keep(self.id);
    }

    /// Reports that the headers of a request have arrived.
    pub fn begin_request(self) -> OpenRequest {
        let mut request = OpenRequest { connection: self, stage: ConnectionStage::Waiting };
        request.wait_for_client();
        request
    }
}

/// A request in progress. It ends when this value is dropped.
#[derive(Debug)]
pub struct OpenRequest {
    connection: ConnectionHandle,
    stage: ConnectionStage,
}

impl OpenRequest {
    /// Reports that the client must send more.
    pub fn wait_for_client(&mut self) {
        self.enter(ConnectionStage::Receiving);
    }

    /// Reports that the client waits for the server. Returns false if its connection has been closed, so that no response
    /// would reach it.
    pub fn serve(&mut self) -> bool {
        self.enter(ConnectionStage::Serving)
    }

    fn enter(&mut self, stage: ConnectionStage) -> bool {
        let before = std::mem::replace(&mut self.stage, stage);
        lock_table().move_request(self.connection.id, before, stage, read_clock_ms())
    }
}

impl Drop for OpenRequest {
    fn drop(&mut self) {
        self.enter(ConnectionStage::Waiting);
    }
}
