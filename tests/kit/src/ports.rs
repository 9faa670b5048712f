//! Reserves ports for processes that are started later, and more than once.
//!
//! A test reserves a TCP port by binding the UDP port with the same number. The kernel gives that
//! to one process only, and releases it however the process ends. The tests of the client libraries
//! follow the same rule.

use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::sync::{Mutex, PoisonError};

use anyhow::{Result, bail};

/// Range of the ports. It is below the range for outgoing connections, because the system could
/// assign such a port before the process listens on it, or while it restarts.
const FIRST: u16 = 10_000;
const COUNT: u16 = 20_000;

static RESERVED: Mutex<Vec<UdpSocket>> = Mutex::new(Vec::new());

/// Reserves an unused port on the loopback address. No other test gets it before this process ends.
///
/// # Errors
/// When all ports are in use.
pub fn free() -> Result<SocketAddr> {
    // Processes begin at different ports, so that the port of a test that has just ended rests.
    let begin = u16::try_from(std::process::id().wrapping_mul(193) % u32::from(COUNT))?;
    for step in 0..COUNT {
        let address = SocketAddr::from(([127, 0, 0, 1], FIRST + (begin + step) % COUNT));
        if reserve(address) {
            return Ok(address);
        }
    }
    bail!("no port from {FIRST} on is free")
}

fn reserve(address: SocketAddr) -> bool {
    // The reservation comes first: a probe of another test's port could make its broker fail.
    let Ok(reservation) = UdpSocket::bind(address) else {
        return false;
    };
    if TcpListener::bind(address).is_err() {
        return false;
    }
    let mut reserved = RESERVED.lock().unwrap_or_else(PoisonError::into_inner);
    reserved.push(reservation);
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_stays_reserved_while_nothing_listens_on_it() {
        let address = free().unwrap();
        drop(TcpListener::bind(address).unwrap());
        assert!(!reserve(address));
        assert_ne!(free().unwrap(), address);
    }

    #[test]
    fn a_port_of_another_program_is_not_given() {
        let taken = TcpListener::bind("127.0.0.1:0").unwrap();
        assert!(!reserve(taken.local_addr().unwrap()));
    }
}
