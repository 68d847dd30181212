//! Shared test code for connectors and tasks.

use ef_proto::connector::lookup::LookupConnector;
use ef_proto::connector::{DeferredOptions, OptionError, SinkConnector, SourceConnector, TableFormat, TableOptions};
use ef_proto::schema::Schema;
use std::net::SocketAddr;
use tokio::net::TcpSocket;

/// A reserved loopback address with no listener: every connection is refused, and the port is not given to another
/// socket while this value lives. A server may still bind it explicitly.
pub struct ReservedPort {
    pub address: SocketAddr,
    _socket: TcpSocket,
}

impl ReservedPort {
    pub fn here() -> ReservedPort {
        let socket = TcpSocket::new_v4().expect("a socket");
        // Allow address reuse, as every listener does: two sockets may share a port as long as only one listens.
        socket.set_reuseaddr(true).expect("a new socket");
        socket.bind(SocketAddr::from(([127, 0, 0, 1], 0))).expect("a free port");
        ReservedPort { address: socket.local_addr().expect("bound"), _socket: socket }
    }
}

/// The number of seeds for a test that takes most of a minute: `all` in `make test-long`, and a quarter otherwise.
pub fn count_seeds(all: u64) -> u64 {
    if std::env::var_os("EDGEFLOW_LONG").is_some() { all } else { all.div_ceil(4) }
}

type Parsed<C> = Result<(C, Option<TableFormat>), OptionError>;

fn declare_table(options: &TableOptions, columns: &Schema, key: &[String]) -> DeferredOptions {
    DeferredOptions::new(options.table(), &Default::default(), columns, key)
}

pub fn parse_source(options: &mut TableOptions, columns: &Schema) -> Parsed<SourceConnector> {
    parse_keyed_source(options, columns, &[])
}

pub fn parse_keyed_source(options: &mut TableOptions, columns: &Schema, key: &[String]) -> Parsed<SourceConnector> {
    crate::parse_source(&declare_table(options, columns, key), options)
}

pub fn parse_sink(
    options: &mut TableOptions,
    columns: &Schema,
    key: &[String],
    changelog: bool,
) -> Parsed<SinkConnector> {
    crate::parse_sink(&DeferredOptions { changelog, ..declare_table(options, columns, key) }, options)
}

pub fn parse_lookup(options: &mut TableOptions, columns: &Schema) -> Parsed<LookupConnector> {
    crate::parse_lookup(&declare_table(options, columns, &[]), options)
}
