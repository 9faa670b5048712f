//! Finds the home shard of a client session. The hash is part of the stored format.

use millrace_engine::catalogue::SessionHomes;
use millrace_types::{Address, ShardId};

use super::Core;

/// Upper bound of the shards that hold sessions; they are the first data shards. A node keeps a
/// call open for each of them, and a message with QoS 1 or 2 may be offered to each.
const HOME_SHARDS_MAX: u32 = 16;

/// Up to this many founding shards all hold sessions; of more, only one in this many. So the
/// default number of shards does not make each message dearer.
const SHARDS_PER_HOME: u32 = 4;

impl Core {
    /// Number of the shards that hold sessions. Shards that were added after the founding hold
    /// none.
    pub(crate) fn home_shards_len(&self) -> u32 {
        homes_of(self.disk.data_dir.data_shards())
    }

    pub(crate) fn home_shards(&self) -> impl Iterator<Item = ShardId> + use<> {
        (1..=self.home_shards_len()).map(ShardId::new)
    }

    /// The home shards that get the messages of an exchange.
    pub(crate) fn listed_homes(
        &self,
        homes: SessionHomes,
    ) -> impl Iterator<Item = ShardId> + use<> {
        self.home_shards().filter(move |it| homes.lists(*it))
    }

    /// The shard that stores the session of a client id.
    pub(crate) fn home_shard(&self, exchange: &Address, client_id: &str) -> ShardId {
        home_among(self.home_shards_len(), exchange, client_id)
    }
}

/// Number of homes among the founding shards. Stored sessions depend on this function.
fn homes_of(founding_shards: u32) -> u32 {
    let homes = (founding_shards / SHARDS_PER_HOME).clamp(SHARDS_PER_HOME, HOME_SHARDS_MAX);
    homes.min(founding_shards)
}

/// Stored sessions depend on this function, so it must never change.
fn home_among(data_shards: u32, exchange: &Address, client_id: &str) -> ShardId {
    let parts = [exchange.namespace(), "/", exchange.name(), "/", client_id];
    let append = |hash, part: &&str| crc32c::crc32c_append(hash, part.as_bytes());
    let hash = parts.iter().fold(0, append);
    ShardId::new(1 + hash % data_shards.clamp(1, HOME_SHARDS_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn home(data_shards: u32, client_id: &str) -> u32 {
        let exchange = "topic/shop/amq.topic".parse().unwrap();
        home_among(data_shards, &exchange, client_id).get()
    }

    #[test]
    fn the_home_of_a_client_id_never_changes() {
        // Computed with another implementation of CRC-32C.
        let homes = [(4, "a"), (7, "sensor-17"), (16, "é"), (200, "sensor-18")];
        assert_eq!(homes.map(|(shards, id)| home(shards, id)), [4, 7, 14, 10]);
    }

    #[test]
    fn the_number_of_homes_never_changes() {
        let homes = [2, 4, 18, 32, 64, 256].map(homes_of);
        assert_eq!(homes, [2, 4, 4, 8, 16, 16]);
    }

    #[test]
    fn numbered_client_ids_spread_over_all_homes() {
        for shards in [3, 4, 16] {
            let mut counts = vec![0; shards as usize];
            for number in 0..1_000 * shards {
                counts[home(shards, &format!("device-{number}")) as usize - 1] += 1;
            }
            assert!(counts.iter().all(|count| *count > 850), "{counts:?}");
        }
    }
}
