//! An accepted socket that moves to the runtime that reads it.
//!
//! Tokio ties a socket to the runtime that accepted it, whose threads alone notice that bytes have come. But only the greeting
//! tells whether a connection belongs on the threads for consensus, and by then TLS may have wrapped the socket.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::runtime::{self, Handle};

/// For one task at a time: a move forgets who waits for the socket.
pub(super) struct Accepted {
    /// `None` after a move has failed.
    stream: Option<TcpStream>,
    runtime: runtime::Id,
}

impl Accepted {
    pub(super) fn new(stream: TcpStream) -> Self {
        Self { stream: Some(stream), runtime: Handle::current().id() }
    }

    /// The socket, registered with the caller's runtime.
    fn here(&mut self) -> io::Result<Pin<&mut TcpStream>> {
        let runtime = Handle::current().id();
        if let Some(stream) = self.stream.take_if(|_| runtime != self.runtime) {
            self.stream = Some(TcpStream::from_std(stream.into_std()?)?);
            self.runtime = runtime;
        }
        self.stream.as_mut().map(Pin::new).ok_or_else(|| io::ErrorKind::NotConnected.into())
    }
}

impl AsyncRead for Accepted {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.here()?.poll_read(context, buffer)
    }
}

impl AsyncWrite for Accepted {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.here()?.poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.here()?.poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.here()?.poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.here()?.poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use crate::seam::Seams;

    #[test]
    fn a_socket_does_without_the_runtime_that_accepted_it() {
        let runtime = || tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let (accepting, reading, network) = (runtime(), runtime(), Seams::system().network);
        let mut listener = accepting.block_on(network.listen("127.0.0.1:0")).unwrap();
        let mut client = reading.block_on(network.connect(&listener.local_address().unwrap())).unwrap();
        reading.block_on(client.write_all(&[1, 2])).unwrap();
        let (mut server, _) = accepting.block_on(listener.accept()).unwrap();
        assert_eq!(accepting.block_on(server.read_u8()).unwrap(), 1);
        drop(accepting);
        reading.block_on(async {
            assert_eq!(server.read_u8().await.unwrap(), 2);
            server.write_u8(3).await.unwrap();
            assert_eq!(client.read_u8().await.unwrap(), 3);
        });
    }
}
