//! The clients of sessions and `Receive` calls: their protocol and address, which the node that
//! they are connected to passes on to the leader.

use std::sync::Arc;

use millrace_node::ConsumerClient;

use crate::base::caller::Caller;
use crate::consume::ConsumeLayer;

impl ConsumeLayer {
    /// The caller with the protocol and address of its connection, and the client that it is.
    pub(crate) fn introduced(&self, caller: &Caller) -> (Caller, ConsumerClient) {
        let own = || self.connection_table().origin_of(caller).map(Arc::new);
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
