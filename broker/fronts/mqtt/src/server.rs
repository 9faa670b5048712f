//! Mounts the front.

use std::sync::{Arc, LazyLock};

use futures::future::BoxFuture;
use millrace_cluster::Cluster;
use millrace_front::{Front, Listener, ListenerSettings, Mount};

use crate::{connection, reserved};

/// Makes the front for the listeners of the protocol.
pub const MOUNT: Mount = Mount {
    protocol: "mqtt",
    front: |services| Box::new(MqttFront(services.cluster.clone())),
};

#[derive(Debug)]
struct MqttFront(Cluster);

/// The parts that all connections of a listener share.
#[derive(Debug)]
pub(crate) struct Port {
    pub(crate) cluster: Cluster,
    pub(crate) settings: Arc<ListenerSettings>,
}

impl Front for MqttFront {
    fn serve(&self, listener: Listener) -> BoxFuture<'static, Result<(), String>> {
        LazyLock::force(&reserved::STARTED);
        let port = Arc::new(Port {
            cluster: self.0.clone(),
            settings: Arc::clone(listener.settings()),
        });
        listener.serve_each(move |it| connection::serve(Arc::clone(&port), it))
    }
}
