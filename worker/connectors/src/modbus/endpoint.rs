//! The option `'url'`: a TCP server or a serial line.

use ef_proto::connector::units;
use std::collections::BTreeMap;
use std::path::PathBuf;

const DEFAULT_PORT: u16 = 502;

/// Where a table's units are reached.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ModbusEndpoint {
    Network { host: String, port: u16, is_rtu: bool },
    Serial(SerialLine),
}

/// A serial port with eight data bits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SerialLine {
    pub path: PathBuf,
    pub baud: u32,
    pub parity: SerialParity,
    pub stop_bits: u8,
}

/// The parity bit of a serial line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SerialParity {
    None,
    Even,
    Odd,
}

impl ModbusEndpoint {
    pub fn parse(url: &str) -> Option<ModbusEndpoint> {
        let (scheme, rest) = url.split_once("://")?;
        let is_rtu = match scheme {
            "tcp" => false,
            "rtu+tcp" => true,
            "rtu" => return SerialLine::parse(rest).map(ModbusEndpoint::Serial),
            _ => return None,
        };

        let (host, port) = units::host_and_port(rest.strip_suffix('/').unwrap_or(rest), DEFAULT_PORT)?;
        let is_host = !host.is_empty() && host.chars().all(|c| c.is_ascii_alphanumeric() || ".-_:".contains(c));
        is_host.then(|| ModbusEndpoint::Network { host: host.to_ascii_lowercase(), port, is_rtu })
    }

    /// Whether frames lack a transaction id, so that a response does not show which request it belongs to.
    pub fn is_rtu(&self) -> bool {
        !matches!(self, ModbusEndpoint::Network { is_rtu: false, .. })
    }
}

impl SerialLine {
    /// The defaults are those of the specification.
    fn parse(text: &str) -> Option<SerialLine> {
        let (path, query) = text.split_once('?').unwrap_or((text, ""));
        let mut parameters = BTreeMap::new();
        for pair in query.split_terminator('&') {
            let (name, value) = pair.split_once('=')?;
            if parameters.insert(name, value).is_some() {
                return None;
            }
        }

        let line = SerialLine {
            path: path.into(),
            baud: parameters.remove("baud").unwrap_or("19200").parse().ok().filter(|baud| *baud > 0)?,
            parity: match parameters.remove("parity").unwrap_or("even") {
                "none" => SerialParity::None,
                "even" => SerialParity::Even,
                "odd" => SerialParity::Odd,
                _ => return None,
            },
            stop_bits: parameters
                .remove("stop-bits")
                .unwrap_or("1")
                .parse()
                .ok()
                .filter(|bits| matches!(bits, 1 | 2))?,
        };
        (line.path.is_absolute() && parameters.is_empty()).then_some(line)
    }
}
