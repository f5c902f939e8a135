//! The network of a pod whose cluster is switching to mutual TLS. Its streams are plain, and the peer protocol encrypts those
//! whose other side can do so. Code that knows nothing of this therefore treats every stream as unauthenticated.

use std::io;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use tokio::io::{AsyncBufReadExt, BufReader};

use super::TlsNetwork;
use crate::seam::dns::Resolver;
use crate::seam::network::{Listener, Network, OptionalTls, Stream};

/// The first byte that a TLS client sends: the type of a handshake record (RFC 8446, 5.1).
const HANDSHAKE_RECORD: u8 = 22;

#[derive(Debug)]
pub(crate) struct PermissiveNetwork {
    pub(crate) plain: Arc<dyn Network>,
    pub(crate) tls: TlsNetwork,
}

impl Network for PermissiveNetwork {
    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
        self.plain.connect(address)
    }

    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        self.plain.listen(address)
    }

    fn resolver(&self) -> Option<&dyn Resolver> {
        self.plain.resolver()
    }

    fn optional_tls(&self) -> Option<&dyn OptionalTls> {
        Some(self)
    }
}

impl OptionalTls for PermissiveNetwork {
    fn offer(&self, stream: Stream) -> BoxFuture<'_, io::Result<Stream>> {
        Box::pin(self.tls.encrypt(stream))
    }

    fn detect(&self, stream: Stream) -> BoxFuture<'_, io::Result<(Stream, bool)>> {
        Box::pin(async move {
            // All later reads bypass a buffer of this size.
            let mut stream = BufReader::with_capacity(1, stream);
            let is_tls = stream.fill_buf().await?.first() == Some(&HANDSHAKE_RECORD);
            let stream: Stream = Box::new(stream);
            Ok((if is_tls { self.tls.accept(stream) } else { stream }, is_tls))
        })
    }
}
