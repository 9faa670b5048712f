//! Finds the ports that brokers have for other protocols.

use std::time::Duration;

use millrace_proto::v1::RoutingRequest;
use tonic::{Request, Response};

use crate::client::Client;
use crate::error::Error;
use crate::routing::Route;

/// Names a listener in a request of `Routing.Metadata`, and has its address in the reply.
const LISTENER_HEADER: &str = "millrace-listener";

impl Client {
    /// `HOST:PORT` of a listener, such as `ui`: at the configured server if that has one, and
    /// otherwise at another broker. `None` if no broker tells an address for it.
    ///
    /// # Errors
    /// When no server answers, or the client is not known.
    pub async fn listener_address(&self, listener: &str) -> Result<Option<String>, Error> {
        let ask = |route: Route| async move {
            let mut request = Request::new(RoutingRequest {});
            if let Ok(name) = listener.parse() {
                request.metadata_mut().insert(LISTENER_HEADER, name);
            }
            let reply = route.routing().metadata(request).await?;
            let told = reply.metadata().get(LISTENER_HEADER);
            let told = told.and_then(|it| it.to_str().ok());
            Ok(Response::new(told.map(str::to_owned)))
        };
        self.call(None, Duration::ZERO, ask).await
    }
}
