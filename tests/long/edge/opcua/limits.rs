//! A full ingest log, and messages over the limit of 16 MiB.

use crate::full::device_input::stop_job;
use crate::full::modbus::job::{NO_CHECKPOINTS, await_printed, start_job};
use crate::full::opcua::job::CopyJob;
use ef_tests::RunningEfctl;
use ef_tests::servers::opcua::OpcUaServer;
use rand::distr::Alphanumeric;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::Path;

fn format_options(address: SocketAddr) -> String {
    format!(
        "'connector' = 'opcua', 'url' = 'opc.tcp://{address}', 'security' = 'none', 'browse' = 'Text',
         'sampling.interval' = '0 ms', 'ingest.log.max-size' = '64 mb'"
    )
}

fn write_strings(server: &OpcUaServer, values: &[&str]) {
    server.control(json!({"write": [{"path": "Text", "type": "String", "values": values}]}));
}

/// Starts a job that prints the length of each string, and waits for the first one, which is empty.
fn start_length_job(server: &OpcUaServer, work: &Path) -> RunningEfctl {
    write_strings(server, &[""]);
    let sql = format!(
        "{NO_CHECKPOINTS} CREATE TABLE tags (`value` STRING, status STRING) WITH ({});
         SELECT CHAR_LENGTH(`value`) AS chars, status FROM tags",
        format_options(server.address())
    );

    let mut running = start_job(work, &sql);
    await_printed(&mut running, |rows| !rows.is_empty());
    running
}

/// Waits for `count` rows, and returns each as its length, or as its status if it has none.
#[track_caller]
fn await_lengths(running: &mut RunningEfctl, count: usize) -> Value {
    let rows = await_printed(running, |rows| rows.len() >= count);
    rows.iter().map(|row| row[if row["chars"].is_null() { "status" } else { "chars" }].clone()).collect()
}

#[test]
fn full_log_is_freed_by_checkpoints_and_loses_no_change() {
    let server = OpcUaServer::start();
    let work = tempfile::tempdir().expect("a temporary directory");
    let mut running = start_length_job(&server, work.path());

    // This compresses to 6 MiB, so the log holds ten of them.
    let noise: String = SmallRng::seed_from_u64(1).sample_iter(Alphanumeric).take(8 << 20).map(char::from).collect();
    let mut expected = vec![0];
    for round in 1..=13 {
        write_strings(&server, &[&noise, &noise[..round]]);
        expected.extend([noise.len(), round]);
        assert_eq!(await_lengths(&mut running, expected.len()), json!(expected), "{}", running.logged());
    }

    // The stop takes one checkpoint, and only a full log requests others.
    let (_, summary) = stop_job(running, work.path());
    assert!(summary["checkpoints"]["completed"].as_u64() > Some(1) && summary["lost_messages"] == 0, "{summary}");
}

#[test]
fn value_over_the_message_limit_is_null_and_later_ones_arrive() {
    let server = OpcUaServer::start();
    let work = tempfile::tempdir().expect("a temporary directory");
    let mut running = start_length_job(&server, work.path());

    write_strings(&server, &[&"x".repeat(17 << 20)]);
    await_lengths(&mut running, 2);
    write_strings(&server, &["x"]);
    assert_eq!(await_lengths(&mut running, 3), json!([0, "BadResponseTooLarge", 1]), "{}", running.logged());
}

#[test]
fn server_that_ignores_the_message_limit_is_reported() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let options = format_options(listener.local_addr().expect("it is bound"));
    std::thread::spawn(move || {
        listener.incoming().map_while(Result::ok).any(|stream| send_oversized_handshake(&stream).is_ok())
    });

    CopyJob::start(&options).await_log("OpenSecureChannel has failed with BadResponseTooLarge");
}

fn send_oversized_handshake(stream: &TcpStream) -> io::Result<()> {
    /// The id follows the channel, the URI of the policy None, two absent certificates and the chunk's number.
    const REQUEST_ID_OFFSET: usize = 4 + (4 + 47) + 2 * 4 + 4;
    const CHUNKS: u32 = 300;

    let _hello = receive_frame(stream)?;
    send_frame(stream, "ACKF", &[0, 65_536, 65_536, 0, 0], 0)?;

    let request = receive_frame(stream)?;
    let id = u32::from_le_bytes(request[REQUEST_ID_OFFSET..][..4].try_into().expect("four bytes"));
    for number in 1..=CHUNKS {
        send_frame(stream, if number < CHUNKS { "OPNC" } else { "OPNF" }, &[0, 0, 0, 0, number, id], 60_000)?;
    }
    Ok(())
}

/// Returns what follows the frame's kind and size.
pub fn receive_frame(mut stream: &TcpStream) -> io::Result<Vec<u8>> {
    let mut header = [0_u8; 8];
    stream.read_exact(&mut header)?;
    let size = u32::from_le_bytes(header[4..].try_into().expect("four bytes"));

    let mut body = vec![0; size as usize - header.len()];
    stream.read_exact(&mut body)?;
    Ok(body)
}

fn send_frame(mut stream: &TcpStream, kind: &str, words: &[u32], padding_bytes: usize) -> io::Result<()> {
    let size = 8 + size_of_val(words) + padding_bytes;
    let mut frame = kind.as_bytes().to_vec();
    frame.extend((size as u32).to_le_bytes());
    frame.extend(words.iter().flat_map(|word| word.to_le_bytes()));
    frame.resize(size, 0);
    stream.write_all(&frame)
}
