//! Implements the network seam with turmoil. Streams record in the trace what arrives, deliver some frames twice, late or
//! never if the host's network does so, and fall silent when their process has ended or they are blocked.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use berth_shared::seam::network::{Listener, Stream};
use berth_shared::seam::{Network, Spawner};
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use turmoil::net::{TcpListener, TcpStream};

use crate::frames::Frames;
use crate::traffic::End;
use crate::world::Host;

/// A connection, or `None` once its process has been killed.
pub type Socket = Arc<Mutex<Option<TcpStream>>>;

/// The HTTP port. The trace has only the lengths of what arrives there, because hyper sends the machine's date.
pub const HTTP_PORT: u16 = 8080;
/// The admin port, which speaks HTTP too.
pub const ADMIN_PORT: u16 = 7490;
/// Largest read from a connection between pods.
const CHUNK_BYTES: usize = 16 << 10;

/// The network as one host sees it.
#[derive(Debug)]
pub struct HostNetwork {
    host: Arc<Host>,
}

impl HostNetwork {
    pub fn new(host: Arc<Host>) -> Self {
        Self { host }
    }

    fn stream(&self, stream: TcpStream, is_outgoing: bool) -> io::Result<Stream> {
        let (ends, is_http) = ([stream.peer_addr()?, stream.local_addr()?], is_http(&stream));
        let from = stream.peer_addr()?.to_string();
        let sender = turmoil::reverse_lookup(stream.peer_addr()?.ip()).unwrap_or_default();
        let socket: Socket = Arc::new(Mutex::new(Some(stream)));
        self.host.keep_socket(&socket);
        let frames = (!is_http).then(Frames::default);
        let (host, withheld) = (self.host.clone(), Mutex::default());
        Ok(Box::new(Noted { host, socket, from, ends, frames, sender, is_outgoing, withheld }))
    }
}

/// False for a connection between pods.
pub fn is_http(stream: &TcpStream) -> bool {
    let ends = [stream.local_addr(), stream.peer_addr()];
    ends.iter().flatten().any(|end| [HTTP_PORT, ADMIN_PORT].contains(&end.port()))
}

impl Network for HostNetwork {
    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
        Box::pin(async move {
            let host = address.split_once(':').map_or(address, |(host, _)| host);
            let is_refused = self.host.refusing.lock().contains(host);
            if is_refused || self.host.is_blocked_from(host) {
                return std::future::pending().await;
            }
            self.stream(TcpStream::connect(address).await?, true)
        })
    }

    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        Box::pin(async move {
            let port = address.rsplit_once(':').and_then(|(_, port)| port.parse::<u16>().ok());
            let port = port.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidInput, address.to_owned()))?;
            let listener = TcpListener::bind(("0.0.0.0", port)).await?;
            let address = format!("{}:{}", self.host.name, listener.local_addr()?.port());
            Ok(Box::new(Acceptor { network: Self::new(self.host.clone()), listener, address }) as Box<dyn Listener>)
        })
    }
}

struct Acceptor {
    network: HostNetwork,
    listener: TcpListener,
    address: String,
}

impl Listener for Acceptor {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Stream, String)>> {
        Box::pin(async move {
            let (stream, from) = self.listener.accept().await?;
            Ok((self.network.stream(stream, false)?, from.to_string()))
        })
    }

    fn local_address(&self) -> io::Result<String> {
        Ok(self.address.clone())
    }
}

struct Noted {
    host: Arc<Host>,
    socket: Socket,
    from: String,
    /// The other end, and this one.
    ends: [SocketAddr; 2],
    /// `None` for HTTP.
    frames: Option<Frames>,
    /// The host at the other end.
    sender: String,
    /// True if this host has opened the connection.
    is_outgoing: bool,
    withheld: Mutex<Vec<Withheld>>,
}

/// A frame that arrives when its delay has passed.
struct Withheld {
    frame: Vec<u8>,
    delay: BoxFuture<'static, ()>,
}

impl Noted {
    /// Polls the connection, which stays pending for a process that has ended, and while it is blocked.
    fn poll<T>(&self, poll: impl FnOnce(Pin<&mut TcpStream>) -> Poll<T>) -> Poll<T> {
        let is_blocked = self.is_outgoing && self.host.is_blocked_from(&self.sender);
        match &mut *self.socket.lock() {
            Some(stream) if !self.host.is_mute() && !is_blocked => poll(Pin::new(stream)),
            _ => Poll::Pending,
        }
    }

    /// Reads in units of whole frames, some of them twice.
    fn poll_frames(
        &self,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
        frames: &mut Frames,
    ) -> Poll<io::Result<()>> {
        let mut space = [0; CHUNK_BYTES];
        loop {
            self.release(context, frames);
            if frames.give(buffer) {
                return Poll::Ready(Ok(()));
            }
            let mut arriving = ReadBuf::new(&mut space);
            let read = self.poll(|stream| stream.poll_read(context, &mut arriving));
            let arrived = arriving.filled();
            if let Poll::Ready(read) = &read {
                self.note(arrived.len(), read.is_ok(), arrived);
            }
            if !matches!(read, Poll::Ready(Ok(()))) || arrived.is_empty() {
                return read;
            }
            frames.take(arrived, |frame| self.copies(frame));
        }
    }

    /// Decides how often a frame arrives now, and keeps it if it is to arrive later.
    fn copies(&self, frame: &[u8]) -> usize {
        let (from, to) =
            (End { host: &self.sender, address: self.ends[0] }, End { host: &self.host.name, address: self.ends[1] });
        self.host.trace.meter.count(from, to, frame);
        if let Some((_, length)) = self.host.delays.lock().iter().find(|(from, _)| *from == self.sender) {
            self.withheld.lock().push(Withheld { frame: frame.to_vec(), delay: delay(*length) });
            return 0;
        }
        match self.host.filter_for(&self.sender, frame) {
            None => return 1 + usize::from(self.host.repeats_frame()),
            Some((filter, _)) if filter.is_lost => {}
            Some((_, left)) => self.withheld.lock().push(Withheld { frame: frame.to_vec(), delay: delay(left) }),
        }
        0
    }

    /// Passes on the withheld frames that are due, in their order.
    fn release(&self, context: &mut Context<'_>, frames: &mut Frames) {
        let mut withheld = self.withheld.lock();
        while !self.host.is_mute() && withheld.first_mut().is_some_and(|it| it.delay.as_mut().poll(context).is_ready())
        {
            frames.release(&withheld.remove(0).frame);
        }
    }

    fn note(&self, length: usize, is_ok: bool, arrived: &[u8]) {
        let from = &self.from;
        self.host.note(format_args!("gets {length} from {from}, ok {is_ok}"), arrived);
    }
}

/// Ends `length` after this call, however late it is first polled.
fn delay(length: Duration) -> BoxFuture<'static, ()> {
    let until = turmoil::sim_elapsed().unwrap_or_default() + length;
    Box::pin(async move {
        let left = until.saturating_sub(turmoil::sim_elapsed().unwrap_or_default());
        if !left.is_zero() {
            Spawner::Inline.sleep(left).await;
        }
    })
}

impl AsyncRead for Noted {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Some(mut frames) = self.frames.take() else {
            let before = buffer.filled().len();
            let read = self.poll(|stream| stream.poll_read(context, buffer));
            if let Poll::Ready(read) = &read {
                self.note(buffer.filled().len() - before, read.is_ok(), &[]);
            }
            return read;
        };
        let read = self.poll_frames(context, buffer, &mut frames);
        self.frames = Some(frames);
        read
    }
}

impl AsyncWrite for Noted {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll(|stream| stream.poll_write(context, bytes))
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll(|stream| stream.poll_flush(context))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll(|stream| stream.poll_shutdown(context))
    }
}
