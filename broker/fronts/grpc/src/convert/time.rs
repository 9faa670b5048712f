//! Converts durations and points in time from and to protobuf.

use std::time::Duration;

use millrace_cluster::argument::{invalid, millis};
use millrace_types::{DELAY_MS_MAX, LEASE_MS_MIN, Refusal, Wall};

const MILLIS_PER_SECOND: u64 = 1_000;
const NANOS_PER_MILLI: i32 = 1_000_000;

/// Converts milliseconds to a protobuf duration.
pub(crate) fn duration_of_millis(millis: u64) -> prost_types::Duration {
    prost_types::Duration {
        seconds: i64::try_from(millis / MILLIS_PER_SECOND).unwrap_or(i64::MAX),
        nanos: nanos_of(millis),
    }
}

/// Converts a duration to a protobuf duration. Fractions of a millisecond are dropped.
pub(crate) fn duration(duration: Duration) -> prost_types::Duration {
    duration_of_millis(u64::try_from(duration.as_millis()).unwrap_or(u64::MAX))
}

/// Converts wall time to a protobuf timestamp.
#[must_use]
pub fn timestamp(wall: Wall) -> prost_types::Timestamp {
    let millis = wall.as_millis();
    prost_types::Timestamp {
        seconds: i64::try_from(millis / MILLIS_PER_SECOND).unwrap_or(i64::MAX),
        nanos: nanos_of(millis),
    }
}

fn nanos_of(millis: u64) -> i32 {
    i32::try_from(millis % MILLIS_PER_SECOND).unwrap_or(0) * NANOS_PER_MILLI
}

/// Converts the duration of a lease that a client asks for.
///
/// # Errors
/// `INVALID_ARGUMENT` if it is out of bounds.
pub(crate) fn lease(lease: &prost_types::Duration) -> Result<Duration, Refusal> {
    let max = Duration::from_millis(DELAY_MS_MAX);
    let lease_ms = millis("lease", lease, max)?;
    if lease_ms < LEASE_MS_MIN {
        let text = format!("is {lease_ms} ms; want at least {LEASE_MS_MIN} ms");
        return Err(invalid("lease", text).with("limit", LEASE_MS_MIN.to_string()));
    }
    Ok(Duration::from_millis(lease_ms))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_outside_its_bounds_is_refused() {
        let seconds = |seconds| prost_types::Duration { seconds, nanos: 0 };
        for wrong in [-1, 0, 12 * 3600 + 1] {
            assert!(lease(&seconds(wrong)).is_err(), "{wrong} s was taken");
        }
        assert_eq!(lease(&seconds(1)).unwrap(), Duration::from_secs(1));
    }
}
