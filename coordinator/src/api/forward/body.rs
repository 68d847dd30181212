//! A response body that ends when the leader changes, because a silent leader would never end it.

use bytes::Bytes;
use ef_proto::error::Error;
use http_body::{Frame, SizeHint};
use std::pin::Pin;
use std::task::{Context, Poll};
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::HeaderMap;

/// The protocol of a request, which determines how a broken response is reported.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Protocol {
    Grpc,
    Http,
}

/// Passes on a response body until `ends` resolves.
pub struct UntilLeaderChange {
    /// None once the body has been cut off.
    body: Option<Body>,
    ends: Pin<Box<dyn Future<Output = ()> + Send>>,
    protocol: Protocol,
}

impl UntilLeaderChange {
    pub fn wrap(body: Body, ends: impl Future<Output = ()> + Send + 'static, protocol: Protocol) -> Body {
        Body::new(UntilLeaderChange { body: Some(body), ends: Box::pin(ends), protocol })
    }
}

impl http_body::Body for UntilLeaderChange {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = &mut *self;
        let Some(body) = &mut this.body else { return Poll::Ready(None) };
        if this.ends.as_mut().poll(context).is_pending() {
            match Pin::new(body).poll_frame(context) {
                Poll::Ready(Some(Err(_))) => {}
                passed => return passed,
            }
        }

        this.body = None;
        let status = Status::from(Error::outcome_unknown());
        let mut trailers = HeaderMap::new();
        Poll::Ready(Some(match this.protocol {
            Protocol::Grpc => status.add_header(&mut trailers).map(|()| Frame::trailers(trailers)),
            Protocol::Http => Err(status),
        }))
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_none_or(Body::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.body.as_ref().map(Body::size_hint).unwrap_or_default()
    }
}
