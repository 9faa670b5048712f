//! The port for clients of Amazon SQS.

use std::sync::Arc;

use futures::StreamExt as _;
use millrace_cluster::{Cluster, Kind};
use millrace_peers::NodeTls;
use millrace_sqs::{Front, Origin, Scheme, Settings};
use tokio::net::TcpListener;
use tonic::transport::server::Connected as _;

use crate::connections::Connections;
use crate::tls::Tls;

/// Everything that the port needs before the broker runs.
#[derive(Debug)]
pub(crate) struct SqsPort {
    pub(crate) listener: TcpListener,
    pub(crate) tls: Arc<Tls>,
    /// The authorities of the nodes, whose certificates are no client's.
    pub(crate) nodes: NodeTls,
    /// Namespace of clients that do not name another one.
    pub(crate) namespace: String,
    /// Memory for requests and answers.
    pub(crate) memory_bytes: u64,
}

impl SqsPort {
    /// Serves the port until the node drains.
    pub(crate) fn serve(self, cluster: &Cluster) {
        let tasks = cluster.tasks();
        let connections = Connections::new(self.listener, tasks.stop()).with_tls(self.tls);
        let connections = connections.counted_by(cluster);
        let nodes = self.nodes;
        let connections = connections.map(move |connection| {
            let connection = connection?;
            let scheme = if connection.is_encrypted() {
                Scheme::Https
            } else {
                Scheme::Http
            };
            let certificate = connection.certificate(&nodes);
            let origin = Origin {
                scheme,
                certificate,
                address: connection.connect_info().remote_addr(),
            };
            Ok((connection, origin))
        });
        let settings = Settings {
            namespace: self.namespace,
            memory_bytes: self.memory_bytes,
        };
        let serving = Front::new(cluster.clone(), settings).serve(connections);
        tasks.spawn(Kind::Vital, "sqs listener", serving);
    }
}
