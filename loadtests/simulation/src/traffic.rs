//! Counts the frames between pods by host and topic, while it is switched on. Knows only the headers of the peer protocol
//! (`shared/src/protocol/peer`) and the names of requests. Pure.

use std::collections::{BTreeMap, HashMap};
use std::net::SocketAddr;
use std::ops::AddAssign;

use berth_node::transport::wire::NodeRequest;
use berth_shared::protocol::message::{Push, Request};
use berth_shared::protocol::peer;
use parking_lot::Mutex;

use crate::frames::{self, variant_name};

/// Topic of pings and their answers.
pub const PINGS: &str = "pings";

/// Counts frames between [`Meter::start`] and [`Meter::stop`].
#[derive(Debug, Default)]
pub struct Meter(Mutex<Option<Counting>>);

#[derive(Debug, Default)]
struct Counting {
    hosts: Hosts,
    /// Topics of unanswered requests, by the client's end of the connection and the correlation id.
    calls: HashMap<(SocketAddr, u64), String>,
}

/// Traffic by host, then by topic. The topic of a request and of its answer is the request's name.
pub type Hosts = BTreeMap<String, BTreeMap<String, Tally>>;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    pub sent: Amount,
    pub received: Amount,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Amount {
    pub messages: u64,
    pub bytes: u64,
}

/// One end of a connection.
#[derive(Clone, Copy, Debug)]
pub struct End<'a> {
    pub host: &'a str,
    pub address: SocketAddr,
}

impl Meter {
    pub fn start(&self) {
        *self.0.lock() = Some(Counting::default());
    }

    pub fn stop(&self) -> Hosts {
        self.0.lock().take().unwrap_or_default().hosts
    }

    /// Counts a whole frame that has arrived. Answers to requests from before the start are left out.
    pub fn count(&self, from: End<'_>, to: End<'_>, frame: &[u8]) {
        let Some(counting) = &mut *self.0.lock() else { return };
        let Some(topic) = counting.topic(from, to, frame) else { return };
        let amount = Amount { messages: 1, bytes: frame.len() as u64 };
        counting.tally(from.host, &topic).sent += amount;
        counting.tally(to.host, &topic).received += amount;
    }
}

impl Counting {
    fn topic(&mut self, from: End<'_>, to: End<'_>, frame: &[u8]) -> Option<String> {
        let id = || Some(u64::from_le_bytes(*frame.get(frames::PREFIX_BYTES..)?.first_chunk()?));
        match frames::kind(frame)? {
            frames::REQUEST => {
                let payload = frame.get(frames::REQUEST_HEADER_BYTES..)?;
                let name = match from.host.starts_with("node") {
                    true => variant_name(&peer::decode::<NodeRequest<'_>>(payload).ok()?),
                    false => variant_name(&peer::decode::<Request<'_>>(payload).ok()?),
                };
                self.calls.insert((from.address, id()?), name.clone());
                Some(name)
            }
            frames::REPLY => self.calls.remove(&(to.address, id()?)),
            frames::PUSH => {
                let push = peer::decode::<Push>(frame.get(frames::PREFIX_BYTES..)?).ok()?;
                Some(format!("{} push", variant_name(&push)))
            }
            frames::PING | frames::PONG => Some(PINGS.to_owned()),
            _ => Some("other frames".to_owned()),
        }
    }

    fn tally(&mut self, host: &str, topic: &str) -> &mut Tally {
        self.hosts.entry(host.to_owned()).or_default().entry(topic.to_owned()).or_default()
    }
}

impl AddAssign for Amount {
    fn add_assign(&mut self, other: Self) {
        self.messages += other.messages;
        self.bytes += other.bytes;
    }
}
