//! Records the bytes that sites send to their parent.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};

/// Forwards connections to `server`, and records all that their clients send.
pub fn wiretap(server: SocketAddr, heard: Arc<Mutex<Vec<u8>>>) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("bound");
    let pump = |from: &TcpStream, to: &TcpStream, heard: Arc<Mutex<Vec<u8>>>| {
        let ([mut from, mut to], mut buffer) =
            ([from, to].map(|stream| stream.try_clone().expect("a descriptor")), [0; 16 << 10]);
        std::thread::spawn(move || {
            while let Ok(length @ 1..) = from.read(&mut buffer) {
                heard.lock().expect("no panic").extend_from_slice(&buffer[..length]);
                let _ = to.write_all(&buffer[..length]);
            }
            let _ = to.shutdown(Shutdown::Both);
        });
    };
    std::thread::spawn(move || {
        for (client, server) in
            listener.incoming().flatten().filter_map(|client| Some((client, TcpStream::connect(server).ok()?)))
        {
            pump(&client, &server, heard.clone());
            pump(&server, &client, Arc::default());
        }
    });
    address
}
