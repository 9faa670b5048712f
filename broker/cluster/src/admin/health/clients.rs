//! The clients of sessions and `Receive` calls: their protocol and address, which the node that
//! they are connected to passes on to the leader, and their form in the protocol.

use std::sync::Arc;

use millrace_node::{ConsumerClient, ConsumerFacts};
use millrace_proto::v1;

use crate::api::cluster::Cluster;
use crate::base::caller::Caller;
use crate::base::wire::{timestamp, wall};

impl Cluster {
    /// The caller with the protocol and address of its connection, and the client that it is.
    pub(crate) fn introduced(&self, caller: &Caller) -> (Caller, ConsumerClient) {
        let own = || {
            let address = caller.source().address.filter(|_| !caller.is_of_node())?;
            self.connection_table().origin_of(address).map(Arc::new)
        };
        let origin = caller.origin().cloned().or_else(own);
        let client = ConsumerClient {
            protocol: (origin.as_ref()).map_or_else(String::new, |it| it.protocol.clone()),
            principal: (caller.principal()).map_or_else(String::new, |it| it.user().to_owned()),
            address: (origin.as_ref()).map_or_else(String::new, |it| it.address.to_string()),
            ..ConsumerClient::default()
        };
        (caller.clone().coming_from(origin), client)
    }
}

/// The name of a consumer for people: that of its connection, if its own is empty or is a tag that
/// a library for AMQP has generated.
pub(crate) fn telling_name<'a>(consumer: &'a str, caller: &'a Caller) -> &'a str {
    let own = consumer.strip_prefix("amq.").unwrap_or(consumer);
    let origin = caller.origin().filter(|it| !it.name.is_empty());
    let origin = origin.filter(|_| own.is_empty() || own.starts_with("ctag"));
    origin.map_or(consumer, |origin| &origin.name)
}

/// Converts a session for the protocol.
#[must_use]
pub fn consumer_info(facts: ConsumerFacts) -> v1::ConsumerInfo {
    let since = facts.client.as_ref().map(|client| timestamp(client.since));
    let client = facts.client.unwrap_or_default();
    v1::ConsumerInfo {
        name: facts.name,
        in_flight: facts.in_flight,
        connected: facts.connected,
        waiting: facts.waiting,
        protocol: client.protocol,
        principal: client.principal,
        client_address: client.address,
        since,
        last_settled_at: client.last_settled.map(timestamp),
    }
}

/// Converts a session that another node has described.
#[must_use]
pub fn consumer_facts(info: v1::ConsumerInfo) -> ConsumerFacts {
    let client = ConsumerClient {
        protocol: info.protocol,
        principal: info.principal,
        address: info.client_address,
        since: wall(info.since),
        last_settled: info.last_settled_at.map(|at| wall(Some(at))),
    };
    ConsumerFacts {
        name: info.name,
        in_flight: info.in_flight,
        connected: info.connected,
        waiting: info.waiting,
        client: info.since.and(Some(client)),
    }
}
