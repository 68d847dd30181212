//! pyarrow and Hadoop leave empty objects such as `site=a/` in S3. They are not files of the table.

use super::{assert_fails, parse_numbers, prepare_select, write_parquet};
use ef_tests::s3::{BUCKET, TestS3Server};
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};

/// The server stores objects as files, so no key can end with a slash. This proxy lists `a/MARKER` as `a/`.
fn start_marker_proxy(server: SocketAddr) -> SocketAddr {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port");
    let address = listener.local_addr().expect("it is bound");

    std::thread::spawn(move || -> io::Result<()> {
        loop {
            let (client, _) = listener.accept()?;
            let upstream = TcpStream::connect(server)?;
            for (from, to) in [(client.try_clone()?, upstream.try_clone()?), (upstream, client)] {
                std::thread::spawn(move || rewrite_keys(from, to));
            }
        }
    });
    address
}

fn rewrite_keys(mut from: TcpStream, mut to: TcpStream) -> io::Result<()> {
    const STORED: &[u8] = b"MARKER</Key>";
    const LISTED: &[u8] = b"</Key>      ";

    let mut buffer = vec![0; 64 << 10];
    while let length @ 1.. = from.read(&mut buffer)? {
        while let Some(at) = buffer[..length].windows(STORED.len()).position(|bytes| bytes == STORED) {
            buffer[at..at + STORED.len()].copy_from_slice(LISTED);
        }
        to.write_all(&buffer[..length])?;
    }
    to.shutdown(Shutdown::Write)
}

#[test]
fn directory_markers_are_skipped_but_an_empty_file_is_not() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let server = TestS3Server::start();
    write_parquet(&server.file("t.parquet/site=a/1.parquet"), "SELECT 1 AS n");
    for folder in ["t.parquet", "t.parquet/site=a", "t.parquet/site=empty"] {
        std::fs::create_dir_all(server.file(folder)).expect("writable");
        std::fs::write(server.file(folder).join("MARKER"), "").expect("writable");
    }

    let [(_, access_key), (_, secret_key)] = server.environment();
    let options = format!(
        ", 'store.endpoint' = 'http://{}', 'store.access-key' = '{access_key}', 'store.secret-key' = '${{secret:key}}'",
        start_marker_proxy(server.address())
    );
    let path = format!("s3://{BUCKET}/t.parquet");
    let read = || prepare_select(work.path(), "n INT", &path, &options).env("EDGEFLOW_SECRET_KEY", secret_key).done();
    assert_eq!(parse_numbers(&read().success().stdout), [1]);

    std::fs::write(server.file("t.parquet/site=a/2.parquet"), "").expect("writable");
    assert_fails(&read(), "does not end with a Parquet footer");
}
