//! How much a node does at a time, from its cores and its memory for message bodies. The scarcer of
//! the two decides, and a node with the default memory or less has the lower bounds.

use super::options::NodeOptions;

/// A pump mostly waits for a commit, and keeps a batch of a megabyte in a few forms meanwhile.
pub(crate) const PUMPS: Concurrency = Concurrency {
    per_core: 8,
    bytes_each: 16 << 20,
    min: 32,
    max: 256,
};

/// A read from the disk has a blocking thread, and returns up to 4 MiB. More than the upper bound
/// would only wait for each other, also on a fast disk.
pub(crate) const DISK_READS: Concurrency = Concurrency {
    per_core: 4,
    bytes_each: 32 << 20,
    min: 16,
    max: 128,
};

/// The rule for one kind of work.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Concurrency {
    per_core: usize,
    /// The node needs this much memory for each one, of which that takes a small part.
    bytes_each: u64,
    min: usize,
    pub(crate) max: usize,
}

impl Concurrency {
    /// How many may run at a time on a node with these options.
    pub(crate) fn of(self, options: &NodeOptions) -> usize {
        let by_memory = usize::try_from(options.memory_bytes_max / self.bytes_each);
        let by_cores = options.cores.saturating_mul(self.per_core);
        let most = by_cores.min(by_memory.unwrap_or(usize::MAX));
        most.clamp(self.min, self.max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pumps_and_reads_follow_the_scarcer_of_cores_and_memory() {
        for (cores, memory_bytes_max, pumps, reads) in [
            (1, 1 << 20, 32, 16),
            (2, 64 << 30, 32, 16),
            (64, 512 << 20, 32, 16),
            (64, 1 << 30, 64, 32),
            (16, 8 << 30, 128, 64),
            (usize::MAX, u64::MAX, 256, 128),
        ] {
            let options = NodeOptions {
                cores,
                memory_bytes_max,
                ..NodeOptions::new("/data")
            };
            let limits = (PUMPS.of(&options), DISK_READS.of(&options));
            assert_eq!(limits, (pumps, reads), "{cores} cores");
        }
    }
}
