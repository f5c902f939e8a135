//! HTTP servers and clients, TLS, and the resolution of seeds. All sockets come from the seams.

pub mod admin_port;
pub mod http_port;
pub mod outgoing;
pub mod seeds;
pub(crate) mod seldom;
pub mod tls;
