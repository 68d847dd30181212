//! A TCP proxy whose connections share one bandwidth in each direction.

use super::now;
use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

/// An idle link saves up bandwidth for this long, which makes up for imprecise sleeps.
const BURST: Duration = Duration::from_millis(20);

/// One direction of the link: until when it is busy, and the bytes that it has carried.
type Direction = Arc<Mutex<(Instant, u64)>>;

pub struct ThrottledLink {
    address: SocketAddr,
    up: Direction,
}

impl ThrottledLink {
    pub fn start(server: SocketAddr, bytes_per_second: u64) -> io::Result<ThrottledLink> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let [up, down] = [(); 2].map(|()| Arc::new(Mutex::new((now(), 0))));
        let link = ThrottledLink { address: listener.local_addr()?, up: up.clone() };
        std::thread::spawn(move || -> io::Result<()> {
            for client in listener.incoming() {
                let client = client?;
                let server = TcpStream::connect(server)?;
                for (from, to, direction) in
                    [(client.try_clone()?, server.try_clone()?, up.clone()), (server, client, down.clone())]
                {
                    std::thread::spawn(move || {
                        // However the connection ends, its other end learns of that.
                        let _ = pump(&from, &to, &direction, bytes_per_second);
                        to.shutdown(Shutdown::Write)
                    });
                }
            }
            Ok(())
        });
        Ok(link)
    }

    pub fn address(&self) -> SocketAddr {
        self.address
    }

    pub fn uploaded_bytes(&self) -> u64 {
        self.up.lock().expect("no pump panics").1
    }
}

fn pump(mut from: &TcpStream, mut to: &TcpStream, direction: &Direction, bytes_per_second: u64) -> io::Result<()> {
    to.set_nodelay(true)?;
    let mut buffer = vec![0; 64 << 10];
    while let bytes @ 1.. = from.read(&mut buffer)? {
        let due = {
            let (busy_until, carried) = &mut *direction.lock().expect("no pump panics");
            *busy_until =
                (*busy_until).max(now() - BURST) + Duration::from_secs_f64(bytes as f64 / bytes_per_second as f64);
            *carried += bytes as u64;
            *busy_until
        };
        ef_tests::wait::lasting(due.saturating_duration_since(now()));
        to.write_all(&buffer[..bytes])?;
    }
    Ok(())
}
