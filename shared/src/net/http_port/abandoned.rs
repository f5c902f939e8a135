//! Finds the connections whose clients have left while they waited in the [lobby](super::lobby). What such a client has sent can
//! still be read, so it would otherwise get a handshake, and its request would be parsed and begun, for nobody.

use std::io;

use futures_util::FutureExt;
use tokio::io::{AsyncBufReadExt, BufReader};

use crate::seam::network::Stream;

/// The end of a connection is found only behind at most this many bytes.
const PEEKED_BYTES_MAX: usize = 4096;

/// Returns the stream with all of its bytes, unless the client has closed it. It never waits.
pub(super) fn unless_abandoned(stream: Stream) -> Option<Stream> {
    // The outer buffer takes what has been sent, and the inner one looks behind that.
    let mut stream = BufReader::with_capacity(PEEKED_BYTES_MAX, BufReader::with_capacity(1, stream));
    let is_end = |peeked: Option<io::Result<&[u8]>>| matches!(peeked, Some(Ok([]) | Err(_)));
    if is_end(stream.fill_buf().now_or_never()) || is_end(stream.get_mut().fill_buf().now_or_never()) {
        return None;
    }
    Some(Box::new(stream))
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[tokio::test]
    async fn a_client_that_has_left_is_found() {
        for length in [0, 200, PEEKED_BYTES_MAX] {
            let (ours, mut theirs) = tokio::io::duplex(PEEKED_BYTES_MAX);
            theirs.write_all(&vec![7; length]).await.unwrap();
            drop(theirs);
            assert!(unless_abandoned(Box::new(ours)).is_none(), "{length} bytes");
        }
    }

    #[tokio::test]
    async fn a_waiting_client_loses_no_byte() {
        let sent: Vec<u8> = (0..251).cycle().take(3 * PEEKED_BYTES_MAX).collect();
        for early in [0, 200, PEEKED_BYTES_MAX, 2 * PEEKED_BYTES_MAX] {
            let (ours, mut theirs) = tokio::io::duplex(sent.len());
            theirs.write_all(&sent[..early]).await.unwrap();
            let mut ours = unless_abandoned(Box::new(ours)).unwrap();
            theirs.write_all(&sent[early..]).await.unwrap();
            drop(theirs);

            let mut read = Vec::new();
            ours.read_to_end(&mut read).await.unwrap();
            assert_eq!(read, sent, "{early} bytes came early");
        }
    }
}
