//! MQTT 5 with QoS 1 for the benchmarks: a minimal broker for one subscriber that uses almost no CPU, and Mosquitto
//! with a publisher.

#![expect(clippy::disallowed_methods, reason = "a bench reads the clock")]

use anyhow::{Context, Result, ensure};
use ef_tests::process::{TestProcess, search_path};
use ef_tests::wait;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

const PATIENCE: Duration = Duration::from_secs(30);

/// Sleep time of a rate-limited sender. It is so short that messages arrive two or three at a time, as they would from
/// many devices.
const TICK: Duration = Duration::from_micros(50);

/// Callback that appends a PUBLISH packet to a buffer, given the message number and the packet id.
pub type PublishWriter<'a> = &'a mut dyn FnMut(&mut Vec<u8>, u64, u16);

/// The broker's end of an MQTT connection whose client has subscribed.
pub struct SubscriberConnection {
    stream: TcpStream,
    /// The client's Receive Maximum: how many messages may be unacknowledged.
    window: u64,
}

impl SubscriberConnection {
    pub fn accept(listener: &TcpListener) -> Result<SubscriberConnection> {
        listener.set_nonblocking(true)?;
        let (mut stream, _) = wait::found(PATIENCE, || listener.accept().ok()).context("no client connects")?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(PATIENCE))?;

        let connect = packet(&mut stream)?;
        // In the CONNECT packet, skip protocol name, version, flags, keep-alive and properties length. The properties
        // are session expiry, then Receive Maximum.
        let at = connect.iter().skip(16).position(|id| *id == 33).context("no receive maximum")? + 16;
        let window = u64::from(u16::from_be_bytes([connect[at + 1], connect[at + 2]]));
        stream.write_all(&[0x20, 3, 0, 0, 0])?;

        let subscribe = packet(&mut stream)?;
        stream.write_all(&[0x90, 4, subscribe[0], subscribe[1], 0, 1])?;
        Ok(SubscriberConnection { stream, window })
    }

    /// Sends messages and returns when all are acknowledged. Without `per_second` they are sent as fast as possible.
    pub fn send(&mut self, messages: u64, per_second: Option<u64>, message: PublishWriter) -> Result<()> {
        let started = Instant::now();
        let mut sent = 0;
        let mut taken = 0;
        let mut out = Vec::new();
        let mut input = vec![0; 256 << 10];
        let mut held = 0;

        while taken < messages {
            let allowed = messages.min(taken + self.window);
            let upto = per_second.map_or(allowed, |rate| due(started, rate).min(allowed));
            out.clear();
            while sent < upto && out.len() < 256 << 10 {
                message(&mut out, sent, pkid(sent));
                sent += 1;
            }

            self.stream.write_all(&out)?;
            if sent < allowed {
                if sent == upto {
                    std::thread::sleep(TICK);
                }
                continue;
            }

            let read = self.stream.read(&mut input[held..])?;
            ensure!(read > 0, "the client has hung up after {taken} messages");
            held += read;
            let mut at = 0;
            while held - at >= 2 && held - at >= 2 + usize::from(input[at + 1]) {
                if input[at] == 0xc0 {
                    self.stream.write_all(&[0xd0, 0])?;
                }
                taken += u64::from(input[at] == 0x40);
                at += 2 + usize::from(input[at + 1]);
            }

            input.copy_within(at..held, 0);
            held -= at;
        }
        Ok(())
    }

    /// Waits until the client closes the connection.
    pub fn wait_for_end(mut self) -> Result<()> {
        Ok(std::io::copy(&mut self.stream, &mut std::io::sink()).map(drop)?)
    }
}

/// A Mosquitto broker on loopback, configured to drop no messages.
pub struct MosquittoProcess {
    pub port: u16,
    _process: TestProcess,
}

impl MosquittoProcess {
    /// Starts a Mosquitto broker. `inflight` limits its unacknowledged messages to an MQTT 3.1.1 client.
    pub fn start(directory: &Path, inflight: u16) -> Result<MosquittoProcess> {
        let port = free_port()?;
        let file = directory.join("mosquitto.conf");
        let limits = format!("max_queued_messages 10000000\nmax_inflight_messages {inflight}");
        std::fs::write(&file, format!("listener {port} 127.0.0.1\nallow_anonymous true\nuser root\n{limits}\n"))?;
        let mut command = Command::new("mosquitto");
        command.env("PATH", search_path()).arg("-c").arg(file);
        let process = TestProcess::start("mosquitto", command, directory)?;
        let listens = wait::until(PATIENCE, || TcpStream::connect(("127.0.0.1", port)).is_ok());
        ensure!(listens, "Mosquitto does not listen\n{}", process.tail(10));
        Ok(MosquittoProcess { port, _process: process })
    }

    /// Publishes at a constant rate and returns when the broker has received all messages.
    pub fn publish(&self, messages: u64, per_second: u64, message: PublishWriter) -> Result<()> {
        let mut stream = TcpStream::connect(("127.0.0.1", self.port))?;
        stream.set_nodelay(true)?;
        stream.write_all(b"\x10\x12\0\x04MQTT\x05\x02\0\0\0\0\x05bench")?;
        ensure!(packet(&mut stream)?.get(1) == Some(&0), "Mosquitto refuses the publisher");

        let mut acks = stream.try_clone()?;
        let reading = std::thread::spawn(move || std::io::copy(&mut acks, &mut std::io::sink()));
        let started = Instant::now();
        let mut sent = 0;
        let mut out = Vec::new();

        while sent < messages {
            let upto = due(started, per_second).min(messages);
            out.clear();
            (sent..upto).for_each(|number| message(&mut out, number, pkid(number)));
            sent = upto;
            stream.write_all(&out)?;
            std::thread::sleep(TICK);
        }

        stream.shutdown(Shutdown::Write)?;
        reading.join().expect("a copy does not panic")?;
        Ok(())
    }
}

pub fn free_port() -> Result<u16> {
    Ok(TcpListener::bind(("127.0.0.1", 0))?.local_addr()?.port())
}

/// Appends an MQTT PUBLISH packet without properties to `out`.
pub fn publish(out: &mut Vec<u8>, topic: &str, pkid: u16, payload: &[u8]) {
    out.push(0x32);
    let mut rest = 2 + topic.len() + 2 + 1 + payload.len();
    while rest > 0x7f {
        out.push(rest as u8 | 0x80);
        rest >>= 7;
    }
    out.push(rest as u8);
    out.extend_from_slice(&(topic.len() as u16).to_be_bytes());
    out.extend_from_slice(topic.as_bytes());
    out.extend_from_slice(&pkid.to_be_bytes());
    out.push(0);
    out.extend_from_slice(payload);
}

fn due(started: Instant, per_second: u64) -> u64 {
    started.elapsed().as_micros() as u64 * per_second / 1_000_000
}

fn pkid(number: u64) -> u16 {
    (number % 65_535) as u16 + 1
}

/// Reads the next MQTT packet and returns its body.
fn packet(stream: &mut TcpStream) -> Result<Vec<u8>> {
    let mut head = [0; 2];
    stream.read_exact(&mut head)?;
    let mut length = usize::from(head[1] & 0x7f);
    if head[1] & 0x80 != 0 {
        let mut more = [0];
        stream.read_exact(&mut more)?;
        length |= usize::from(more[0]) << 7;
    }
    let mut body = vec![0; length];
    stream.read_exact(&mut body)?;
    Ok(body)
}
