//! Counts the bytes received on a connection, so that a service can detect a silent peer. This includes HTTP/2 pings,
//! which services do not see.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::sleep;

/// How many times a connection's count of received bytes is sampled within the timeout for detecting a silent peer.
const LOOKS: u32 = 10;

/// A shared counter of the bytes received on one connection.
#[derive(Clone, Debug, Default)]
pub struct ReceivedBytes(Arc<AtomicU64>);

impl ReceivedBytes {
    pub(crate) fn total(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    pub(crate) fn add(&self, bytes: u64) {
        self.0.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Returns once nothing has been received for `limit`, or up to 10 % longer.
    pub async fn silent_for(&self, limit: Duration) {
        let mut silence = SilenceDetector::default();
        while !silence.look(self.total()) {
            sleep(limit / LOOKS).await;
        }
    }
}

/// A detector of silent connections, which samples the count of received bytes periodically.
#[derive(Debug, Default)]
struct SilenceDetector {
    before: Option<u64>,
    looks: u32,
}

impl SilenceDetector {
    /// Records a sample. Returns whether the count has been unchanged for `LOOKS` samples.
    fn look(&mut self, bytes: u64) -> bool {
        self.looks = if self.before == Some(bytes) { self.looks + 1 } else { 0 };
        self.before = Some(bytes);
        self.looks >= LOOKS
    }
}

/// Two handles are equal if they belong to the same connection.
impl PartialEq for ReceivedBytes {
    fn eq(&self, other: &ReceivedBytes) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for ReceivedBytes {}

/// A stream that counts the bytes read from it.
#[derive(Debug)]
pub struct CountingStream<S> {
    pub(crate) inner: S,
    pub(crate) heard: ReceivedBytes,
}

impl<S: AsyncRead + Unpin> AsyncRead for CountingStream<S> {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let before = buffer.filled().len();
        let polled = Pin::new(&mut this.inner).poll_read(context, buffer);
        this.heard.add((buffer.filled().len() - before) as u64);
        polled
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for CountingStream<S> {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.get_mut().inner).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.get_mut().inner).poll_write_vectored(context, bytes)
    }

    fn is_write_vectored(&self) -> bool {
        self.inner.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().inner).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().inner).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    #[test]
    fn connection_is_silent_when_nothing_came_between_ten_looks() {
        let mut silence = SilenceDetector::default();
        let bytes = [5; 10].into_iter().chain([6; 10]).chain([7; 11]);
        let found: Vec<usize> = bytes.enumerate().filter(|(_, now)| silence.look(*now)).map(|(at, _)| at).collect();
        assert_eq!(found, [30]);
    }

    #[tokio::test]
    async fn what_is_read_counts_and_what_is_written_does_not() {
        let (near, mut far) = tokio::io::duplex(64);
        let mut near = CountingStream { inner: near, heard: ReceivedBytes::default() };
        far.write_all(b"ping").await.expect("there is room");
        near.write_all(b"longer").await.expect("there is room");
        near.read_exact(&mut [0; 3]).await.expect("it has come");
        assert_eq!(near.heard.0.load(Ordering::Relaxed), 3);
    }
}
