//! Tests of the engine through its public interface: examples, comparisons with simple models, and
//! formats. They form one binary, because each binary has to be linked.

#![expect(clippy::unwrap_used, reason = "a test that cannot go on has failed")]

mod ahead;
mod assignments;
mod backups;
mod bindings;
mod browsing;
mod catalogue;
mod catalogue_scale;
mod classes;
mod client_sessions;
mod clients;
mod compaction;
mod dead_letters;
mod dedup;
mod exchange_matching;
mod exchanges;
mod expiry;
mod fields;
mod formats;
mod freezing;
mod groups;
mod hold;
mod last_values;
mod leases;
mod limits;
mod listeners;
mod model_dedup;
mod model_partition;
mod model_queue;
mod naive;
mod ordered_producers;
mod orphans;
mod overdue;
mod packed;
mod parked;
mod partitioners;
mod policies;
mod produced_times;
mod reference;
mod refounding;
mod restored;
mod roster;
mod rules;
mod sessions;
mod shared_groups;
mod starts;
mod subscriptions;
mod support;
mod suspects;
mod topics;
mod transfers;
mod usage;
mod waiting;
mod ways;
