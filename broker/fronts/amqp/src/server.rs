//! Mounts the front.

use std::sync::Arc;

use futures::future::BoxFuture;
use millrace_cluster::Cluster;
use millrace_front::{Front, Listener, Mount};

use crate::connection::{self, Locks};
use crate::pacer::MethodQueues;

/// Makes the front for the listeners of the protocol.
pub const MOUNT: Mount = Mount {
    protocol: "amqp",
    front: |services| {
        Box::new(AmqpFront {
            cluster: services.cluster.clone(),
            locks: Locks::default(),
            methods: Arc::default(),
        })
    },
};

/// The parts that all connections of a node share.
#[derive(Clone, Debug)]
pub(crate) struct AmqpFront {
    pub(crate) cluster: Cluster,
    pub(crate) locks: Locks,
    pub(crate) methods: Arc<MethodQueues>,
}

impl Front for AmqpFront {
    fn serve(&self, listener: Listener) -> BoxFuture<'static, Result<(), String>> {
        let (front, settings) = (self.clone(), Arc::clone(listener.settings()));
        listener.serve_each(move |it| connection::serve(front.clone(), Arc::clone(&settings), it))
    }
}
