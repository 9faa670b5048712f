//! Chooses ports for processes that are started later, and more than once.

use std::net::{SocketAddr, TcpListener};
use std::sync::atomic::{AtomicU16, Ordering};

use anyhow::{Result, bail};

/// Range of the ports. It is below the range for outgoing connections, because the system could
/// assign such a port before the process listens on it, or while it restarts.
const FIRST: u16 = 10_000;
const COUNT: u16 = 20_000;

/// Number of ports that this process has chosen so far.
static ASKED: AtomicU16 = AtomicU16::new(0);

/// Chooses a port on the loopback address that no process uses.
///
/// # Errors
/// When all ports are in use.
pub fn free() -> Result<SocketAddr> {
    // Test processes that run at the same time begin at different ports.
    let begin = std::process::id().wrapping_mul(193);
    for _ in 0..COUNT {
        let place = begin.wrapping_add(ASKED.fetch_add(1, Ordering::Relaxed).into());
        let port = FIRST + u16::try_from(place % u32::from(COUNT)).expect("less than the count");
        let address = SocketAddr::from(([127, 0, 0, 1], port));
        if TcpListener::bind(address).is_ok() {
            return Ok(address);
        }
    }
    bail!("no port from {FIRST} on is free")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_is_given_once_and_not_when_it_is_taken() {
        let (one, other) = (free().unwrap(), free().unwrap());
        assert_ne!(one, other);
        let next = SocketAddr::from(([127, 0, 0, 1], other.port() + 1));
        let _taken = TcpListener::bind(next);
        assert_ne!(free().unwrap(), next);
    }
}
