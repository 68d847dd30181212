//! Reports to the process's table of connections whether an HTTP request waits for its client or for the coordinator, so
//! that only slow clients are disconnected.

use super::http_listener::HttpPeer;
use super::lock;
use axum::body::{Body, Bytes};
use axum::extract::{ConnectInfo, Request};
use axum::middleware::Next;
use axum::response::Response as Page;
use ef_tls::OpenRequest;
use http_body::{Body as _, Frame, SizeHint};
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};

/// A response up to this size must be read within the timeout of an idle connection. That covers all that anonymous
/// callers can get.
const SMALL_RESPONSE_BYTES_MAX: u64 = 512 << 10;
/// A larger response is passed on in pieces of this size. The server would otherwise buffer it whole, and drop the body
/// long before a slow link has carried it.
const PIECE_BYTES: usize = 32 << 10;

/// The HTTP middleware that keeps a request open until its response has been sent.
pub async fn track_request(request: Request, next: Next) -> Page {
    let peer = request.extensions().get::<ConnectInfo<HttpPeer>>();
    let open = Arc::new(Mutex::new(peer.map(|peer| peer.0.0.connection).unwrap_or_default().begin_request()));
    let track = |inner| Body::new(TrackedBody { inner, rest: Bytes::new(), open: open.clone() });

    let request = if request.body().is_end_stream() {
        lock(&open).serve();
        request
    } else {
        request.map(track)
    };
    let response = next.run(request).await;

    let is_small = response.body().size_hint().upper().is_some_and(|bytes| bytes <= SMALL_RESPONSE_BYTES_MAX);
    if is_small || !response.status().is_success() {
        return response;
    }
    lock(&open).serve();
    response.map(track)
}

/// A body that keeps its request open, and reports at its end that the client has nothing more to send.
struct TrackedBody {
    inner: Body,
    /// The part of the current frame that has not been passed on.
    rest: Bytes,
    open: Arc<Mutex<OpenRequest>>,
}

impl http_body::Body for TrackedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        if self.rest.is_empty() {
            let frame = ready!(Pin::new(&mut self.inner).poll_frame(context));
            if frame.is_none() || self.inner.is_end_stream() {
                lock(&self.open).serve();
            }
            match frame.transpose()?.map(Frame::into_data) {
                Some(Ok(data)) => self.rest = data,
                Some(Err(trailers)) => return Poll::Ready(Some(Ok(trailers))),
                None => return Poll::Ready(None),
            }
        }

        let length = self.rest.len().min(PIECE_BYTES);
        Poll::Ready(Some(Ok(Frame::data(self.rest.split_to(length)))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty() && self.inner.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        let exact = self.inner.size_hint().exact();
        exact.map_or_else(SizeHint::new, |bytes| SizeHint::with_exact(bytes + self.rest.len() as u64))
    }
}
