//! A mock HTTP server that responds as a test specifies, and records the requests.

use crate::web::ask;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard};

/// An HTTP request that a mock server has received, and the status of its response.
#[derive(Debug)]
pub struct RecordedHttpRequest {
    /// The path and query string, as received.
    pub target: String,
    /// Headers by lower-case name.
    headers: BTreeMap<String, String>,
    pub body: String,
    /// The response's status code; None if the server closed the connection without a response.
    pub status: Option<u16>,
}

impl RecordedHttpRequest {
    /// The value of the header with the lower-case `name`; empty if it is absent.
    pub fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", String::as_str)
    }
}

/// A response that a mock HTTP server sends: status, headers and body.
#[derive(Debug)]
pub struct MockHttpResponse {
    status: u16,
    headers: Vec<(&'static str, &'static str)>,
    body: String,
}

impl MockHttpResponse {
    pub fn new(status: u16, body: impl Into<String>) -> MockHttpResponse {
        MockHttpResponse { status, headers: Vec::new(), body: body.into() }
    }

    pub fn header(mut self, name: &'static str, value: &'static str) -> MockHttpResponse {
        self.headers.push((name, value));
        self
    }

    fn text(&self) -> String {
        let headers: String = self.headers.iter().map(|(name, value)| format!("{name}: {value}\r\n")).collect();
        let length = self.body.len();
        format!("HTTP/1.1 {} x\r\ncontent-length: {length}\r\n{headers}\r\n{}", self.status, self.body)
    }
}

/// The request handler of a mock HTTP server. It gets the earlier requests and the current one, and returns the
/// response, or None to close the connection.
type MockHandler = dyn Fn(&[RecordedHttpRequest], &RecordedHttpRequest) -> Option<MockHttpResponse> + Send + Sync;

/// A mock HTTP server that runs until the tests end.
pub struct MockHttpServer {
    address: SocketAddr,
    requests: Arc<Mutex<Vec<RecordedHttpRequest>>>,
}

impl MockHttpServer {
    /// Starts the server. `answer` is called for one request at a time, with all earlier requests and the current one,
    /// which has no status yet. If it returns None, the server closes the connection.
    pub fn start(
        answer: impl Fn(&[RecordedHttpRequest], &RecordedHttpRequest) -> Option<MockHttpResponse> + Send + Sync + 'static,
    ) -> MockHttpServer {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port");
        let address = listener.local_addr().expect("it is bound");
        let service: Arc<MockHandler> = Arc::new(answer);
        let requests: Arc<Mutex<Vec<RecordedHttpRequest>>> = Arc::default();
        let http = MockHttpServer { address, requests: requests.clone() };
        std::thread::spawn(move || {
            for socket in listener.incoming() {
                let socket = BufReader::new(socket.expect("a connection"));
                let (requests, service) = (requests.clone(), service.clone());
                std::thread::spawn(move || serve(socket, &requests, &*service));
            }
        });
        http
    }

    /// Starts a flaky proxy for a real server: a third of the requests, chosen by `seed`, are rejected or have their
    /// response cut off. `partly` may handle some of the others itself, forwarding only part of the request.
    pub fn unreliable(
        server: String,
        seed: u64,
        partly: impl Fn(&mut SmallRng, &RecordedHttpRequest) -> Option<MockHttpResponse> + Send + Sync + 'static,
    ) -> MockHttpServer {
        let rng = Mutex::new(SmallRng::seed_from_u64(seed));
        MockHttpServer::start(move |_, request| {
            let mut rng = rng.lock().expect("no answer panicked");
            let fate = rng.random_range(0..12);
            if fate < 2 {
                return (fate == 0).then(|| MockHttpResponse::new(503, "busy").header("retry-after", "0"));
            }
            if let Some(answer) = partly(&mut rng, request) {
                return Some(answer);
            }
            let content = [("content-type", request.header("content-type"))];
            let page = ask(&server, "POST", &request.target, &content, &request.body).expect("the server is there");
            (fate > 3).then(|| MockHttpResponse::new(page.status, page.body))
        })
    }

    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// The server's URL, without a trailing slash.
    pub fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    /// All requests so far, in order. The server does not respond while the caller holds the guard.
    pub fn requests(&self) -> MutexGuard<'_, Vec<RecordedHttpRequest>> {
        self.requests.lock().expect("no answer panicked")
    }
}

/// Serves the requests of one connection.
fn serve(mut socket: BufReader<TcpStream>, requests: &Mutex<Vec<RecordedHttpRequest>>, service: &MockHandler) {
    while let Some(mut request) = take(&mut socket) {
        let answer = {
            let mut requests = requests.lock().expect("no answer panicked");
            let answer = service(&requests, &request);
            request.status = answer.as_ref().map(|answer| answer.status);
            requests.push(request);
            answer
        };
        let sent = answer.map(|answer| socket.get_mut().write_all(answer.text().as_bytes()));
        if !matches!(sent, Some(Ok(()))) {
            return;
        }
    }
}

/// Reads the next request; None when the client has disconnected.
fn take(socket: &mut BufReader<TcpStream>) -> Option<RecordedHttpRequest> {
    let target = line(socket)?.split(' ').nth(1)?.to_string();
    let mut headers = BTreeMap::new();
    while let Some((name, value)) = line(socket)?.split_once(':') {
        headers.insert(name.to_ascii_lowercase(), value.trim().to_string());
    }
    let length = headers.get("content-length").map_or(Ok(0), |value| value.parse::<usize>()).ok()?;
    let mut body = vec![0; length];
    socket.read_exact(&mut body).ok()?;
    Some(RecordedHttpRequest { target, headers, body: String::from_utf8(body).ok()?, status: None })
}

/// Reads a line without its terminator.
fn line(socket: &mut BufReader<TcpStream>) -> Option<String> {
    let mut line = String::new();
    let read = socket.read_line(&mut line).ok()?;
    (read > 0).then(|| line.trim_end().to_string())
}
