//! A TCP proxy that simulates a network link: delay with jitter, limited bandwidth, a silent direction, or a cut.
//!
//! TCP never loses bytes in the middle of a stream, so neither does the proxy: a silent direction buffers its bytes and
//! forwards them when the link is healed. Jitter is drawn from a seed. A direction buffers at most `HELD_BYTES`;
//! beyond that the sender blocks, as on a full socket.

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::collections::VecDeque;
use std::io::ErrorKind;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Runtime;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

const HELD_BYTES: usize = 256 << 10;
const CHUNK_BYTES: usize = 16 << 10;

/// One direction of the traffic through a test's TCP proxy: to the server or to the client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProxyDirection {
    /// From the client that connected to the proxy.
    ToServer,
    ToClient,
}

/// The simulated delay, bandwidth and faults of one direction of a network link.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LinkConditions {
    pub delay: Duration,
    /// Maximum random extra delay for each chunk of forwarded bytes. Chunks are never reordered.
    pub jitter: Duration,
    pub bytes_per_second: Option<u64>,
    /// Whether the link silently forwards nothing, not even the end of the stream, while both ends keep their connection.
    pub silent: bool,
}

#[derive(Clone, Copy, Debug, Default)]
struct State {
    to_server: LinkConditions,
    to_client: LinkConditions,
    /// Whether new connections are reset immediately.
    cut: bool,
    /// Number of times that the link was cut. Each increment resets all open connections.
    cuts: u64,
}

impl State {
    fn line(&self, direction: ProxyDirection) -> LinkConditions {
        match direction {
            ProxyDirection::ToServer => self.to_server,
            ProxyDirection::ToClient => self.to_client,
        }
    }

    fn line_mut(&mut self, direction: ProxyDirection) -> &mut LinkConditions {
        match direction {
            ProxyDirection::ToServer => &mut self.to_server,
            ProxyDirection::ToClient => &mut self.to_client,
        }
    }
}

#[derive(Default)]
struct Counts {
    open: AtomicUsize,
    accepted: AtomicUsize,
    to_server_bytes: AtomicU64,
    to_client_bytes: AtomicU64,
}

/// A TCP proxy that simulates a network link, which a test can delay, throttle, silence or cut.
pub struct LinkProxy {
    address: SocketAddr,
    state: watch::Sender<State>,
    counts: Arc<Counts>,
    /// The proxy's Tokio runtime. Dropping it closes all connections.
    _runtime: Runtime,
}

impl LinkProxy {
    /// Listens on a free loopback port and connects to `server` for each accepted connection.
    pub fn start(server: SocketAddr, seed: u64) -> LinkProxy {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
        let runtime = runtime.expect("a runtime starts");
        let listener = runtime.block_on(TcpListener::bind((Ipv4Addr::LOCALHOST, 0))).expect("a port is free");
        let address = listener.local_addr().expect("it is bound");
        let (state, _) = watch::channel(State::default());
        let counts = Arc::new(Counts::default());
        runtime.spawn(accept(listener, server, seed, state.subscribe(), counts.clone()));
        LinkProxy { address, state, counts, _runtime: runtime }
    }

    pub fn address(&self) -> SocketAddr {
        self.address
    }

    pub fn set(&self, direction: ProxyDirection, line: LinkConditions) {
        self.state.send_modify(|state| *state.line_mut(direction) = line);
    }

    /// Makes the link half-open: stops forwarding in this direction, while the other keeps working.
    pub fn silence(&self, direction: ProxyDirection) {
        self.state.send_modify(|state| state.line_mut(direction).silent = true);
    }

    /// Stops forwarding in both directions, without closing any connection.
    pub fn stall(&self) {
        self.silence(ProxyDirection::ToServer);
        self.silence(ProxyDirection::ToClient);
    }

    /// Resets all connections, and every new one until the link is healed.
    pub fn cut(&self) {
        self.state.send_modify(|state| {
            state.cut = true;
            state.cuts += 1;
        });
    }

    /// Resets all connections; new ones get through.
    pub fn reset(&self) {
        self.state.send_modify(|state| state.cuts += 1);
    }

    /// Removes all faults and delays. Buffered bytes are forwarded.
    pub fn heal(&self) {
        self.state.send_modify(|state| {
            let cuts = state.cuts;
            *state = State { cuts, ..State::default() };
        });
    }

    /// Number of open connections.
    pub fn open(&self) -> usize {
        self.counts.open.load(Ordering::Relaxed)
    }

    /// Number of connections so far, including those that were reset immediately.
    pub fn accepted(&self) -> usize {
        self.counts.accepted.load(Ordering::Relaxed)
    }

    /// Bytes forwarded so far, in both directions.
    pub fn bytes(&self) -> u64 {
        self.passed(ProxyDirection::ToServer) + self.passed(ProxyDirection::ToClient)
    }

    /// Bytes forwarded so far in one direction.
    pub fn passed(&self, direction: ProxyDirection) -> u64 {
        self.counts.bytes(direction).load(Ordering::Relaxed)
    }
}

impl Counts {
    fn bytes(&self, direction: ProxyDirection) -> &AtomicU64 {
        match direction {
            ProxyDirection::ToServer => &self.to_server_bytes,
            ProxyDirection::ToClient => &self.to_client_bytes,
        }
    }
}

async fn accept(
    listener: TcpListener,
    server: SocketAddr,
    seed: u64,
    state: watch::Receiver<State>,
    counts: Arc<Counts>,
) {
    while let Ok((client, _)) = listener.accept().await {
        let number = counts.accepted.fetch_add(1, Ordering::Relaxed) as u64;
        let seed = seed.wrapping_add(number.wrapping_mul(0x9e37_79b9_7f4a_7c15));
        let (state, counts) = (state.clone(), counts.clone());
        // Read the link's count of cuts now, so that any later cut resets this connection, even while it is still
        // connecting to the server.
        let State { cut, cuts: seen, .. } = *state.borrow();
        if cut {
            reset_on_close(&client);
            continue;
        }
        tokio::spawn(async move {
            // If the server is down, reset the client's connection, as a direct connection would fail.
            let Ok(server) = TcpStream::connect(server).await else { return reset_on_close(&client) };
            counts.open.fetch_add(1, Ordering::Relaxed);
            connection((client, server), seen, seed, state, &counts).await;
            counts.open.fetch_sub(1, Ordering::Relaxed);
        });
    }
}

/// Forwards both directions until they have ended, or the link is cut (its count of cuts exceeds `seen`).
async fn connection(
    (client, server): (TcpStream, TcpStream),
    seen: u64,
    seed: u64,
    state: watch::Receiver<State>,
    counts: &Counts,
) {
    let mut cuts = state.clone();
    let both = async {
        let to_server = pump(&client, &server, ProxyDirection::ToServer, state.clone(), seed, counts);
        let to_client = pump(&server, &client, ProxyDirection::ToClient, state.clone(), seed ^ 1, counts);
        // When one end is lost, close the other too.
        tokio::try_join!(to_server, to_client)
    };
    let lost = tokio::select! {
        ended = both => ended.is_err(),
        // `wait_for` also returns, with an error, when the proxy is dropped.
        _ = cuts.wait_for(|state| state.cuts > seen) => true,
    };
    if lost {
        reset_on_close(&client);
        reset_on_close(&server);
    }
}

/// The bytes that a TCP proxy has read in one direction and not yet forwarded.
struct DelayBuffer {
    pieces: VecDeque<(Instant, Vec<u8>)>,
    bytes: usize,
    /// When the last buffered chunk of bytes will have been transmitted at the simulated bandwidth.
    line_free_at: Instant,
    /// Delivery time of the last buffered chunk of bytes; no later chunk is delivered before it.
    last_due: Instant,
    rng: SmallRng,
}

impl DelayBuffer {
    fn push(&mut self, piece: Vec<u8>, line: &LinkConditions, now: Instant) {
        let jitter = line.jitter.mul_f64(self.rng.random_range(0.0..=1.0));
        let on_the_line = match line.bytes_per_second {
            Some(rate) => Duration::from_secs_f64(piece.len() as f64 / rate.max(1) as f64),
            None => Duration::ZERO,
        };
        self.line_free_at = self.line_free_at.max(now) + on_the_line;
        self.last_due = self.last_due.max(self.line_free_at + line.delay + jitter);
        self.bytes += piece.len();
        self.pieces.push_back((self.last_due, piece));
    }
}

/// Forwards bytes from `from` to `to` until the end of the stream. Fails if either socket is lost.
async fn pump(
    from: &TcpStream,
    to: &TcpStream,
    direction: ProxyDirection,
    mut state: watch::Receiver<State>,
    seed: u64,
    counts: &Counts,
) -> std::io::Result<()> {
    let now = Instant::now();
    let rng = SmallRng::seed_from_u64(seed);
    let mut held = DelayBuffer { pieces: VecDeque::new(), bytes: 0, line_free_at: now, last_due: now, rng };
    let mut ended = false;
    let mut buffer = vec![0; CHUNK_BYTES];
    loop {
        let line = state.borrow_and_update().line(direction);
        let due = held.pieces.front().map(|(due, _)| *due);
        if ended && due.is_none() && !line.silent {
            return shutdown(to);
        }
        tokio::select! {
            changed = state.changed() => {
                if changed.is_err() {
                    return Err(ErrorKind::NotConnected.into());
                }
            }
            readable = from.readable(), if !ended && held.bytes < HELD_BYTES => {
                readable?;
                match from.try_read(&mut buffer) {
                    Ok(0) => ended = true,
                    Ok(read) => held.push(buffer[..read].to_vec(), &line, Instant::now()),
                    Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                    // While this direction is silenced, the other end must not learn that the connection broke either.
                    Err(_) if line.silent => ended = true,
                    Err(error) => return Err(error),
                }
            }
            _ = sleep_until(due.unwrap_or(now)), if due.is_some() && !line.silent => {
                let (_, piece) = held.pieces.pop_front().expect("it is due");
                held.bytes -= piece.len();
                counts.bytes(direction).fetch_add(piece.len() as u64, Ordering::Relaxed);
                write_all(to, &piece).await?;
            }
        }
    }
}

async fn write_all(to: &TcpStream, mut piece: &[u8]) -> std::io::Result<()> {
    while !piece.is_empty() {
        to.writable().await?;
        match to.try_write(piece) {
            Ok(written) => piece = &piece[written..],
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Shuts down one direction; the other may still be in use.
fn shutdown(to: &TcpStream) -> std::io::Result<()> {
    // SAFETY: the descriptor is open as long as `to` lives.
    match unsafe { libc::shutdown(to.as_raw_fd(), libc::SHUT_WR) } {
        0 => Ok(()),
        _ => Err(std::io::Error::last_os_error()),
    }
}

/// Makes the kernel send RST instead of FIN when the socket is closed.
fn reset_on_close(socket: &TcpStream) {
    let linger = libc::linger { l_onoff: 1, l_linger: 0 };
    let size = size_of::<libc::linger>() as libc::socklen_t;
    // SAFETY: the descriptor is open as long as `socket` lives, and the pointer is to a value of the size given.
    unsafe {
        libc::setsockopt(socket.as_raw_fd(), libc::SOL_SOCKET, libc::SO_LINGER, (&raw const linger).cast(), size)
    };
}

#[cfg(test)]
mod tests;
