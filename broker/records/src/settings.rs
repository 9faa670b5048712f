//! The settings of Kafka's topics that are kept as labels and do nothing. The Kafka front and
//! `millrace describe` say so in the same words.

/// Why a setting has no effect; `None` for any other name.
#[must_use]
pub fn ignored_setting(name: &str) -> Option<&'static str> {
    Some(match name {
        "min.insync.replicas" | "flush.messages" | "flush.ms" => {
            "no effect: a majority of the replicas syncs every record"
        }
        "unclean.leader.election.enable" => "no effect: only a replica with all records can lead",
        "compression.type"
        | "compression.gzip.level"
        | "compression.lz4.level"
        | "compression.zstd.level" => "no effect: only producers compress",
        "message.timestamp.after.max.ms"
        | "message.timestamp.before.max.ms"
        | "message.timestamp.difference.max.ms" => "no effect: a record may have any time",
        "message.downconversion.enable" | "message.format.version" => {
            "no effect: all records have format 2"
        }
        "file.delete.delay.ms"
        | "index.interval.bytes"
        | "preallocate"
        | "segment.bytes"
        | "segment.index.bytes"
        | "segment.jitter.ms"
        | "segment.ms" => "no effect: topics share their files",
        "follower.replication.throttled.replicas" | "leader.replication.throttled.replicas" => {
            "no effect: replication is not throttled by topic"
        }
        "local.retention.bytes"
        | "local.retention.ms"
        | "remote.log.copy.disable"
        | "remote.log.delete.on.disable"
        | "remote.storage.enable" => "no effect: there is no tiered storage",
        _ => return None,
    })
}
