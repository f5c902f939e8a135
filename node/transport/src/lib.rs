//! Connections to other nodes, and the format of the requests on them. Consensus and the cluster send through this crate, so it
//! depends on neither. The node's `service` module answers the requests.

pub mod hex_ids;
pub mod peers;
pub mod poll;
pub mod wire;
