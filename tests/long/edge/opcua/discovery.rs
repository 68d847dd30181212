//! A server that, like Eclipse Milo, opens unsecured channels only at `/discovery`, and secure ones only elsewhere.

use super::limits::receive_frame;
use crate::full::opcua::job::{COUNTER, CopyJob};
use ef_tests::EfctlRun;
use ef_tests::servers::opcua::OpcUaServer;
use std::io::{self, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};

const REASON: &str = "no matching endpoint";

fn start_gate(server: SocketAddr) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("it is bound");
    std::thread::spawn(move || {
        for client in listener.incoming().map_while(Result::ok) {
            std::thread::spawn(move || admit_client(client, server));
        }
    });
    address
}

fn admit_client(client: TcpStream, server: SocketAddr) -> io::Result<()> {
    let server = TcpStream::connect(server)?;
    let hello = receive_frame(&client)?;
    send_frame(&server, b"HELF", &hello)?;
    send_frame(&client, b"ACKF", &receive_frame(&server)?)?;

    let handshake = receive_frame(&client)?;
    let is_unsecured = String::from_utf8_lossy(&handshake).contains("SecurityPolicy#None");
    let expected_path: &[u8] = if is_unsecured { b"/plc/discovery" } else { b"/plc" };
    if !hello.ends_with(expected_path) {
        const BAD_SECURITY_CHECKS_FAILED: u32 = 0x8013_0000;
        let header = [BAD_SECURITY_CHECKS_FAILED, REASON.len() as u32].map(u32::to_le_bytes);
        return send_frame(&client, b"ERRF", &[header.as_flattened(), REASON.as_bytes()].concat());
    }

    send_frame(&server, b"OPNF", &handshake)?;
    std::thread::scope(|scope| {
        for (mut from, mut to) in [(&client, &server), (&server, &client)] {
            scope.spawn(move || io::copy(&mut from, &mut to).and(to.shutdown(Shutdown::Both)));
        }
    });
    Ok(())
}

fn send_frame(mut stream: &TcpStream, kind: &[u8], body: &[u8]) -> io::Result<()> {
    stream.write_all(&[kind, &(body.len() as u32 + 8).to_le_bytes(), body].concat())
}

#[test]
fn either_url_of_a_server_with_a_discovery_path_works_and_a_wrong_one_shows_the_reason() {
    let server = OpcUaServer::start();
    let gate = start_gate(server.address());

    let work = tempfile::tempdir().expect("a temporary directory");
    let sample = EfctlRun::new(work.path(), &["sample", &format!("opc.tcp://{gate}/plc")]);
    let table = sample.env("XDG_STATE_HOME", work.path()).done().success().stdout;
    assert!(table.contains(COUNTER), "{table}");

    let start_job = |path: &str| {
        CopyJob::start(&format!("{}, 'browse' = '{COUNTER}'", server.format_options(format!("{gate}{path}"))))
    };
    start_job("/plc/discovery").await_last(COUNTER, "0");
    start_job("/typo").await_log(&format!("BadSecurityChecksFailed (\"{REASON}\")"));
}
