//! An open socket or serial port. Only this file uses the Modbus library, and only its four read functions.

use super::record::ReadFailure;
use crate::error::{Error, ErrorCode, Result};
use crate::modbus::address::{AddressRange, RegisterKind};
use crate::modbus::endpoint::{ModbusEndpoint, SerialLine, SerialParity};
use crate::net::guard::AddressGuard;
use serial2_tokio::{Parity, SerialPort, Settings, StopBits};
use std::fs::{File, TryLockError};
use std::io::{self, ErrorKind, IsTerminal, Read};
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::os::unix::fs::OpenOptionsExt;
use std::time::Duration;
use tokio::net::{TcpStream, lookup_host};
use tokio::time::timeout;
use tokio_modbus::client::{Client, Context, rtu, tcp};
use tokio_modbus::slave::SlaveContext;
use tokio_modbus::{Request, Response, Slave};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Opening another device may have an effect, such as arming a watchdog.
const TERMINAL_PREFIXES: [&str; 3] = ["/dev/tty", "/dev/pts/", "/dev/rfcomm"];

/// A transport with its framing.
pub struct ModbusLink {
    pub endpoint: ModbusEndpoint,
    client: Context,
    /// A second, non-blocking descriptor of the transport, to discard input. It holds the lock of a serial port.
    input: File,
}

impl ModbusLink {
    /// An `Invalid` error means that this worker must not use the endpoint.
    pub async fn open(endpoint: &ModbusEndpoint) -> Result<ModbusLink> {
        let guard = AddressGuard::of_process();
        match endpoint {
            ModbusEndpoint::Network { host, port, is_rtu } => {
                let stream = connect_to_host(host, *port, guard).await?;
                stream.set_nodelay(true).map_err(report_unavailable)?;
                let input = stream.as_fd().try_clone_to_owned().map_err(report_unavailable)?.into();
                let client = if *is_rtu { rtu::attach(stream) } else { tcp::attach(stream) };
                Ok(ModbusLink { endpoint: endpoint.clone(), client, input })
            }
            ModbusEndpoint::Serial(line) => {
                let input = lock_terminal(line, guard)?;
                Ok(ModbusLink { endpoint: endpoint.clone(), client: attach_serial_port(line)?, input })
            }
        }
    }

    /// Forgets an unfinished exchange. A serial port stays open and locked; a socket is closed.
    pub fn reset(self) -> Option<ModbusLink> {
        let ModbusEndpoint::Serial(line) = &self.endpoint else { return None };
        let client = attach_serial_port(line).ok()?;
        Some(ModbusLink { client, ..self })
    }

    /// Discards received bytes, and returns whether there were any.
    pub fn discard_input(&mut self) -> std::result::Result<bool, ReadFailure> {
        match self.input.read(&mut [0; 4096]) {
            Ok(1..) => Ok(true),
            Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(false),
            Ok(0) | Err(_) => Err(ReadFailure::Unreachable),
        }
    }

    /// Returns one value per address.
    pub async fn read_range(&mut self, unit: u8, range: AddressRange) -> std::result::Result<Vec<u16>, ReadFailure> {
        let request = match range.kind {
            RegisterKind::Coil => Request::ReadCoils(range.start, range.count),
            RegisterKind::Discrete => Request::ReadDiscreteInputs(range.start, range.count),
            RegisterKind::Holding => Request::ReadHoldingRegisters(range.start, range.count),
            RegisterKind::Input => Request::ReadInputRegisters(range.start, range.count),
        };
        self.client.set_slave(Slave(unit));
        let response = self.client.call(request).await.map_err(classify_error)?;

        // The library checks the unit and the function, but not the length.
        let count = usize::from(range.count);
        match response {
            Ok(Response::ReadHoldingRegisters(words) | Response::ReadInputRegisters(words)) if words.len() == count => {
                Ok(words)
            }
            Ok(Response::ReadCoils(bits) | Response::ReadDiscreteInputs(bits))
                if bits.len() == count.next_multiple_of(8) =>
            {
                Ok(bits.into_iter().take(count).map(u16::from).collect())
            }
            Ok(_) => Err(ReadFailure::InvalidResponse),
            Err(code) => Err(ReadFailure::Exception(code.into())),
        }
    }
}

fn classify_error(error: tokio_modbus::Error) -> ReadFailure {
    match error {
        tokio_modbus::Error::Transport(cause) if !is_decoding_error(&cause) => ReadFailure::Unreachable,
        _ => ReadFailure::InvalidResponse,
    }
}

/// The library reports an oversized response as invalid input, and a closed connection with any earlier OS error.
fn is_decoding_error(cause: &io::Error) -> bool {
    cause.raw_os_error().is_none()
        && matches!(cause.kind(), ErrorKind::InvalidData | ErrorKind::InvalidInput | ErrorKind::UnexpectedEof)
}

async fn connect_to_host(host: &str, port: u16, guard: AddressGuard) -> Result<TcpStream> {
    let addresses: Vec<SocketAddr> = lookup_host((host, port)).await.map_err(report_unavailable)?.collect();
    for address in &addresses {
        guard.admit(host, address.ip()).map_err(Error::invalid)?;
    }

    let mut last_error = io::Error::other("the host has no address");
    for address in addresses {
        match timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await {
            Ok(Ok(stream)) => return Ok(stream),
            Ok(Err(error)) => last_error = error,
            Err(_) => last_error = ErrorKind::TimedOut.into(),
        }
    }
    Err(report_unavailable(last_error))
}

/// Two processes on one port would receive each other's responses.
fn lock_terminal(line: &SerialLine, guard: AddressGuard) -> Result<File> {
    const NOT_A_TERMINAL: &str =
        "the path is not a terminal, expected a serial port like /dev/ttyUSB0 or a link to one";

    if guard.denies_private {
        return Err(Error::invalid("this worker is not allowed to use serial ports (EDGEFLOW_DENY_PRIVATE_ADDRESSES)"));
    }
    let path = line.path.canonicalize().map_err(report_unavailable)?;
    let name = path.to_string_lossy();
    if !TERMINAL_PREFIXES.iter().any(|prefix| name.starts_with(prefix) && name.len() > prefix.len()) {
        return Err(Error::invalid(NOT_A_TERMINAL));
    }

    let opened = File::options().read(true).write(true).custom_flags(libc::O_NONBLOCK | libc::O_NOCTTY).open(&path);
    let terminal = opened.map_err(|error| match error.kind() {
        ErrorKind::PermissionDenied => report_unavailable("permission denied; add the user to the group `dialout`"),
        _ => report_unavailable(error),
    })?;
    if !terminal.is_terminal() {
        return Err(Error::invalid(NOT_A_TERMINAL));
    }

    match terminal.try_lock() {
        Ok(()) => Ok(terminal),
        Err(TryLockError::WouldBlock) => Err(report_unavailable("another process uses the serial port")),
        Err(TryLockError::Error(error)) => Err(report_unavailable(error)),
    }
}

fn attach_serial_port(line: &SerialLine) -> Result<Context> {
    let port = SerialPort::open(&line.path, |mut settings: Settings| -> io::Result<Settings> {
        settings.set_raw();
        settings.set_baud_rate(line.baud)?;
        settings.set_stop_bits(if line.stop_bits == 2 { StopBits::Two } else { StopBits::One });
        settings.set_parity(match line.parity {
            SerialParity::None => Parity::None,
            SerialParity::Even => Parity::Even,
            SerialParity::Odd => Parity::Odd,
        });
        Ok(settings)
    });
    port.map(rtu::attach).map_err(|error| report_unavailable(format!("cannot set the baud rate and parity: {error}")))
}

fn report_unavailable(cause: impl std::fmt::Display) -> Error {
    Error::new(ErrorCode::Unavailable, cause.to_string())
}
