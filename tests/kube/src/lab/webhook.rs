//! A mutating admission webhook in the lab's network namespace.

use std::net::{Ipv4Addr, SocketAddr};

use anyhow::Result;
use axum::Router;
use axum::body::Bytes;
use axum::http::header::CONTENT_TYPE;
use axum::routing::post;
use k8s_openapi::ByteString;
use serde_json::{Value, json};
use tokio_stream::wrappers::TcpListenerStream;
use tonic::service::Routes;
use tonic::transport::{Identity, Server, ServerTlsConfig};

use super::{Lab, bind, told};

impl Lab {
    /// Starts a webhook that answers each admission request with the JSON patch from `mutate`.
    /// Returns its `clientConfig`.
    ///
    /// # Errors
    /// When no port is available.
    pub(crate) fn webhook(&self, mutate: fn(&Value) -> Vec<Value>) -> Result<Value> {
        // The API server speaks HTTP/2, which this server needs, only to a webhook on loopback.
        let listener = bind(&self.network, SocketAddr::from((Ipv4Addr::LOCALHOST, 0)))?;
        listener.set_nonblocking(true)?;
        let url = format!("https://{}/mutate", listener.local_addr()?);
        let own = rcgen::generate_simple_self_signed([Ipv4Addr::LOCALHOST.to_string()])?;
        let identity = Identity::from_pem(own.cert.pem(), own.signing_key.serialize_pem());
        let answer = move |body: Bytes| async move {
            let review: Value = serde_json::from_slice(&body).unwrap_or_default();
            let patch = json!(mutate(&review["request"])).to_string();
            let review = json!({
                "apiVersion": "admission.k8s.io/v1", "kind": "AdmissionReview",
                "response": {
                    "uid": review["request"]["uid"], "allowed": true,
                    "patchType": "JSONPatch", "patch": ByteString(patch.into()),
                },
            });
            ([(CONTENT_TYPE, "application/json")], review.to_string())
        };
        let routes = Routes::from(Router::new().route("/mutate", post(answer)));
        self.runtime.spawn(told("the webhook", async move {
            let incoming = TcpListenerStream::new(tokio::net::TcpListener::from_std(listener)?);
            let mut server =
                Server::builder().tls_config(ServerTlsConfig::new().identity(identity))?;
            Ok(server
                .add_routes(routes)
                .serve_with_incoming(incoming)
                .await?)
        }));
        Ok(json!({ "url": url, "caBundle": ByteString(own.cert.pem().into()) }))
    }
}
