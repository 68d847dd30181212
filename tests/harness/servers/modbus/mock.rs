//! A Modbus device in this process, whose test decides each reply. Like a real one, it handles one request at a time.

use std::fs::File;
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpListener};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::OpenOptionsExt;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

/// How a test's device is connected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ModbusTransport {
    Tcp,
    /// Like a serial converter, the mock sends each reply to its newest connection.
    RtuOverTcp,
    /// A pseudo-terminal.
    Serial,
}

impl ModbusTransport {
    pub const ALL: [ModbusTransport; 3] = [Self::Tcp, Self::RtuOverTcp, Self::Serial];
}

/// A read request that the mock has received.
#[derive(Clone, Copy, Debug)]
pub struct MockModbusRequest {
    /// The number of earlier requests.
    pub number: usize,
    /// The number of earlier connections.
    pub connection: usize,
    /// None over RTU.
    pub transaction: Option<u16>,
    pub unit: u8,
    pub function: u8,
    pub address: u16,
    pub count: u16,
}

/// What the mock does with a request.
pub enum MockModbusReply {
    Registers(Vec<u16>),
    Exception(u8),
    Bytes(Vec<u8>),
    Silence,
    Close,
}

impl MockModbusRequest {
    /// A reply in which each register has its own address as its value.
    pub fn echo_addresses(&self) -> MockModbusReply {
        MockModbusReply::Registers((0..self.count).map(|offset| self.address + offset).collect())
    }

    pub fn encode_response(&self, registers: &[u16]) -> Vec<u8> {
        let mut body = vec![self.unit, self.function, 2 * registers.len() as u8];
        body.extend(registers.iter().flat_map(|register| register.to_be_bytes()));
        self.encode_frame(&body)
    }

    fn encode_frame(&self, body: &[u8]) -> Vec<u8> {
        match self.transaction {
            Some(id) => [&id.to_be_bytes()[..], &[0, 0, 0, body.len() as u8], body].concat(),
            None => [body, &compute_crc(body).to_le_bytes()].concat(),
        }
    }
}

type ReplyRule = Box<dyn FnMut(&MockModbusRequest) -> MockModbusReply + Send>;

/// The handle of a mock device. Its threads end with the test's process.
pub struct MockModbusDevice {
    pub url: String,
    state: Arc<DeviceState>,
    /// Keeps a pseudo-terminal usable while no job has it open.
    _terminal: Option<File>,
}

struct DeviceState {
    transport: ModbusTransport,
    rule: Mutex<ReplyRule>,
    requests: Mutex<Vec<MockModbusRequest>>,
    newest_stream: Mutex<Option<File>>,
    open_connections: AtomicUsize,
}

impl MockModbusDevice {
    pub fn start(
        transport: ModbusTransport,
        rule: impl FnMut(&MockModbusRequest) -> MockModbusReply + Send + 'static,
    ) -> MockModbusDevice {
        let state = Arc::new(DeviceState {
            transport,
            rule: Mutex::new(Box::new(rule)),
            requests: Mutex::default(),
            newest_stream: Mutex::default(),
            open_connections: AtomicUsize::new(0),
        });

        if transport == ModbusTransport::Serial {
            let (master, path) = create_pseudo_terminal();
            let terminal = open_terminal(&path);
            state.clone().accept_stream(master, 0);
            return MockModbusDevice { url: format!("rtu://{path}?parity=none"), state, _terminal: Some(terminal) };
        }

        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let scheme = if transport == ModbusTransport::Tcp { "tcp" } else { "rtu+tcp" };
        let url = format!("{scheme}://{}", listener.local_addr().expect("it is bound"));
        let shared = state.clone();
        std::thread::spawn(move || {
            for (connection, stream) in listener.incoming().map_while(Result::ok).enumerate() {
                shared.clone().accept_stream(OwnedFd::from(stream).into(), connection);
            }
        });
        MockModbusDevice { url, state, _terminal: None }
    }

    pub fn address(&self) -> SocketAddr {
        self.url.rsplit('/').next().and_then(|address| address.parse().ok()).expect("the device has a socket")
    }

    pub fn list_requests(&self) -> Vec<MockModbusRequest> {
        self.state.requests.lock().expect("no thread panicked").clone()
    }

    pub fn count_open_connections(&self) -> usize {
        self.state.open_connections.load(Ordering::SeqCst)
    }
}

impl DeviceState {
    fn accept_stream(self: Arc<Self>, stream: File, connection: usize) {
        if self.transport == ModbusTransport::RtuOverTcp {
            *self.newest_stream.lock().expect("no thread panicked") = stream.try_clone().ok();
        }

        self.open_connections.fetch_add(1, Ordering::SeqCst);
        std::thread::spawn(move || {
            while self.serve_request(&stream, connection).is_ok() {}
            self.open_connections.fetch_sub(1, Ordering::SeqCst);
        });
    }

    fn serve_request(&self, stream: &File, connection: usize) -> io::Result<()> {
        let request = self.receive_request(stream, connection)?;
        let mut rule = self.rule.lock().expect("no rule panicked");
        let bytes = match (*rule)(&request) {
            MockModbusReply::Registers(registers) => request.encode_response(&registers),
            MockModbusReply::Exception(code) => request.encode_frame(&[request.unit, request.function | 0x80, code]),
            MockModbusReply::Bytes(bytes) => bytes,
            MockModbusReply::Silence => Vec::new(),
            MockModbusReply::Close => return Err(io::ErrorKind::ConnectionAborted.into()),
        };

        let newest = self.newest_stream.lock().expect("no thread panicked");
        newest.as_ref().unwrap_or(stream).write_all(&bytes)
    }

    fn receive_request(&self, mut stream: &File, connection: usize) -> io::Result<MockModbusRequest> {
        let is_tcp = self.transport == ModbusTransport::Tcp;
        let mut frame = vec![0; if is_tcp { 12 } else { 8 }];
        stream.read_exact(&mut frame)?;
        let body = if is_tcp { &frame[6..] } else { &frame[..6] };

        let mut requests = self.requests.lock().expect("no thread panicked");
        let request = MockModbusRequest {
            number: requests.len(),
            connection,
            transaction: is_tcp.then(|| u16::from_be_bytes([frame[0], frame[1]])),
            unit: body[0],
            function: body[1],
            address: u16::from_be_bytes([body[2], body[3]]),
            count: u16::from_be_bytes([body[4], body[5]]),
        };
        assert!((1..=4).contains(&request.function) && request.encode_frame(body) == frame, "not a read: {frame:?}");
        requests.push(request);
        Ok(request)
    }
}

fn compute_crc(bytes: &[u8]) -> u16 {
    let mut crc: u16 = 0xffff;
    for byte in bytes {
        crc ^= u16::from(*byte);
        for _ in 0..8 {
            crc = (crc >> 1) ^ ((crc & 1) * 0xa001);
        }
    }
    crc
}

fn open_terminal(path: &str) -> File {
    File::options().read(true).write(true).custom_flags(libc::O_NOCTTY).open(path).expect("a pseudo-terminal")
}

/// Returns the master, and the path of the other end.
fn create_pseudo_terminal() -> (File, String) {
    let master = open_terminal("/dev/ptmx");
    let mut number: libc::c_uint = 0;
    // SAFETY: the descriptor is open, and TIOCGPTN writes one unsigned integer.
    let status = unsafe {
        libc::unlockpt(master.as_raw_fd()) | libc::ioctl(master.as_raw_fd(), libc::TIOCGPTN, &raw mut number)
    };
    assert_eq!(status, 0, "{}", io::Error::last_os_error());

    (master, format!("/dev/pts/{number}"))
}
