//! Watches the memory that the state of the shards takes, above all for delayed messages. No
//! checkpoint frees it, so it comes on top of `--memory-limit`.
//!
//! Promises: a warning when the state alone exceeds that limit. Delayed messages are refused only
//! if the next checkpoint would bring the process close to being killed.

use std::convert::Infallible;
use std::fs;
use std::time::Duration;

use millrace_cluster::{Kind, Stop, Tasks};
use millrace_node::Broker;
use tracing::{error, info, warn};

use crate::memory;

const CHECK_EVERY: Duration = Duration::from_secs(1);
/// Share of the available memory from which on the process counts as close to being killed.
const CRITICAL_PERCENT: u64 = 85;
/// A state below the available memory divided by this is not the cause of a shortage.
const CAUSE_PARTS: u64 = 8;

/// The memory of the process, in bytes.
#[derive(Clone, Copy, Debug)]
struct Usage {
    state: u64,
    resident: u64,
    /// `--memory-limit`.
    limit: u64,
    /// The limit of the cgroup, or the memory of the machine.
    available: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Pressure {
    None,
    AboveLimit,
    Critical,
}

impl Usage {
    const fn pressure(self) -> Pressure {
        // A checkpoint needs the state a second time.
        let peak = self.resident.saturating_add(self.state);
        if peak >= self.available / 100 * CRITICAL_PERCENT
            && self.state >= self.available / CAUSE_PARTS
        {
            Pressure::Critical
        } else if self.state > self.limit {
            Pressure::AboveLimit
        } else {
            Pressure::None
        }
    }
}

/// Checks the memory until the node stops. `limit` is `--memory-limit`.
pub(crate) fn start(broker: &Broker, limit: Option<u64>, tasks: &Tasks) {
    let watching = watch(broker.clone(), limit, tasks.stop().clone());
    tasks.spawn(Kind::Vital, "memory of the state", watching);
}

async fn watch(broker: Broker, limit: Option<u64>, stop: Stop) -> Result<(), Infallible> {
    let limit = limit.unwrap_or_else(memory::limit_default);
    let available = memory::available().unwrap_or(u64::MAX);
    let mut before = Pressure::None;
    loop {
        let (state, resident) = (broker.state_memory_bytes(), resident_bytes());
        let usage = Usage {
            state,
            resident,
            limit,
            available,
        };
        let pressure = usage.pressure();
        if pressure != before {
            broker.refuse_delays((pressure == Pressure::Critical).then_some(available));
            match pressure {
                Pressure::None => info!(state, "the state of the shards fits into memory again"),
                Pressure::AboveLimit => warn!(
                    state,
                    limit, "delayed messages and other state exceed --memory-limit"
                ),
                Pressure::Critical => error!(
                    state,
                    resident, available, "delayed messages are refused: memory is short"
                ),
            }
            before = pressure;
        }
        tokio::select! {
            biased;
            () = stop.ended() => return Ok(()),
            () = tokio::time::sleep(CHECK_EVERY) => {}
        }
    }
}

/// Memory of the process that the system cannot take back; 0 if it does not say.
fn resident_bytes() -> u64 {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = status
        .lines()
        .find_map(|line| line.strip_prefix("RssAnon:"));
    let kib = line.and_then(|line| line.split_whitespace().next()?.parse::<u64>().ok());
    kib.unwrap_or(0) * 1024
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_are_refused_only_when_the_state_would_get_the_process_killed() {
        for (state, resident, limit, expected) in [
            (10, 100, 500, Pressure::None),
            (10, 990, 500, Pressure::None),
            (130, 220, 64, Pressure::AboveLimit),
            (300, 500, 500, Pressure::None),
            (300, 600, 500, Pressure::Critical),
        ] {
            let usage = Usage {
                state,
                resident,
                limit,
                available: 1_000,
            };
            assert_eq!(usage.pressure(), expected, "{usage:?}");
        }
        assert!(resident_bytes() > 0);
    }
}
