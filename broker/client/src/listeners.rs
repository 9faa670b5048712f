//! Finds the ports that brokers have for other protocols.

use std::time::Duration;

use millrace_proto::v1::RoutingRequest;

use crate::client::Client;
use crate::error::Error;
use crate::routing::Route;

impl Client {
    /// `HOST:PORT` of a listener, such as `ui`: at the configured server if that has one, and
    /// otherwise at another broker. `None` if no broker tells an address for it.
    ///
    /// # Errors
    /// When no server answers, or the client is not known.
    pub async fn listener_address(&self, listener: &str) -> Result<Option<String>, Error> {
        let ask = |route: Route| async move { route.routing().metadata(RoutingRequest {}).await };
        let state = self.call(None, Duration::ZERO, ask).await?;
        let mut nodes = state.nodes;
        nodes.sort_by_key(|node| node.node_id != state.node_id);
        let mut addresses = nodes.into_iter().flat_map(|node| node.addresses);
        let found = addresses.find(|it| it.network == listener && it.protocol != "grpc");
        Ok(found.map(|it| it.address))
    }
}
