//! Finds the process at the other end of a TCP connection on this machine. The kernel lists all
//! connections with the inodes of their sockets, and for each process the sockets that it has open.

use std::fs;
use std::net::SocketAddr;
use std::time::Instant;

use tokio::sync::Mutex;

/// The last list of connections. On a busy machine, reading it takes long, so all connections that
/// waited are looked up in the same list.
#[derive(Debug, Default)]
pub(super) struct Callers(Mutex<ConnectionTable>);

#[derive(Debug, Default)]
struct ConnectionTable {
    text: String,
    /// When the reading of the text began.
    read_at: Option<Instant>,
}

impl Callers {
    /// Finds out which of the processes has opened a connection from this port; IPv4 on loopback
    /// only.
    pub(super) async fn find(
        &self,
        (from, to): (SocketAddr, SocketAddr),
        pids: &[Option<u32>],
    ) -> Option<usize> {
        let asked = Instant::now();
        let mut table = self.0.lock().await;
        let known = of(&table.text, (from, to), pids);
        // A caller that a newer list lacks has given up. To read again for each of them would make
        // the next callers wait until they give up, too.
        if known.is_some() || table.read_at > Some(asked) {
            return known;
        }
        let read_at = Some(Instant::now());
        let text = tokio::fs::read_to_string("/proc/net/tcp").await.ok()?;
        *table = ConnectionTable { text, read_at };
        of(&table.text, (from, to), pids)
    }
}

fn of(table: &str, (from, to): (SocketAddr, SocketAddr), pids: &[Option<u32>]) -> Option<usize> {
    let socket = socket(table, from.port(), to.port())?;
    let name = format!("socket:[{socket}]");
    pids.iter()
        .position(|pid| pid.is_some_and(|pid| has_open(pid, &name)))
}

/// Inode of the socket with these ports.
fn socket(table: &str, from: u16, to: u16) -> Option<&str> {
    let (from, to) = (format!(":{from:04X}"), format!(":{to:04X}"));
    table.lines().skip(1).find_map(|line| {
        let mut fields = line.split_whitespace().skip(1);
        let (local, remote) = (fields.next()?, fields.next()?);
        let is_it = local.ends_with(&from) && remote.ends_with(&to);
        // Skip state, queues, timer, retransmits, user and timeout.
        is_it.then(|| fields.nth(6)).flatten()
    })
}

fn has_open(pid: u32, name: &str) -> bool {
    let Ok(files) = fs::read_dir(format!("/proc/{pid}/fd")) else {
        return false;
    };
    files
        .flatten()
        .any(|file| fs::read_link(file.path()).is_ok_and(|link| link.as_os_str() == name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_socket_of_a_pair_of_ports_is_found() {
        let table = "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   \
                     uid  timeout inode\n   \
                     0: 0100007F:1F90 0100007F:C350 01 00000000:00000000 00:00000000 00000000     \
                     0        0 4711 1 0000 20 4 30 10 -1\n";
        assert_eq!(socket(table, 8080, 50000), Some("4711"));
        assert_eq!(socket(table, 50000, 8080), None);
    }
}
