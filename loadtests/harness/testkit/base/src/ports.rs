//! Loopback ports for a test that uses one while nobody listens there: before a server starts, between two starts, or after its
//! end. Port 0 does not serve such a test, because the system gives a closed port to the next server that asks for any.

use std::net::Ipv4Addr;
use std::ops::Range;
use std::sync::atomic::{AtomicU16, Ordering};

use tokio::net::TcpSocket;

/// Below the range from which the system picks ports.
const PORTS: Range<u16> = 15_000..32_000;

/// A free port that no other test gets until this process ends.
pub fn reserve() -> u16 {
    reserve_at(&[0])
}

/// A reserved port as `127.0.0.1:PORT`.
pub fn reserve_address() -> String {
    format!("{}:{}", Ipv4Addr::LOCALHOST, reserve())
}

/// Reserves the ports at these distances above the returned one.
pub fn reserve_at(distances: &[u16]) -> u16 {
    static NEXT: AtomicU16 = AtomicU16::new(PORTS.start);
    let count = distances.iter().max().map_or(1, |distance| distance + 1);
    loop {
        let first = NEXT.fetch_add(count, Ordering::Relaxed);
        assert!(first + count <= PORTS.end, "no port is left");
        if distances.iter().all(|distance| claim(first + distance) && is_free(first + distance)) {
            return first;
        }
    }
}

/// Keeps the port from the tests of other processes, by the name that `free_port` of loadtests/harness/process.py describes.
#[cfg(target_os = "linux")]
fn claim(port: u16) -> bool {
    use std::os::linux::net::SocketAddrExt;
    use std::os::unix::net::{SocketAddr, UnixListener};

    let name = SocketAddr::from_abstract_name(format!("{:-<107}", format!("berth-test-{port}"))).unwrap();
    UnixListener::bind_addr(&name).map(std::mem::forget).is_ok()
}

/// Only Linux has abstract sockets.
#[cfg(not(target_os = "linux"))]
fn claim(_port: u16) -> bool {
    true
}

/// The probe does not listen. Otherwise, a child that another thread is just starting would block the port with its copy.
fn is_free(port: u16) -> bool {
    let probe = TcpSocket::new_v4().unwrap();
    probe.set_reuseaddr(true).unwrap();
    probe.bind((Ipv4Addr::LOCALHOST, port).into()).is_ok()
}
