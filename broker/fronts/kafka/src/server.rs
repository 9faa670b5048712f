//! Mounts the front.

use std::sync::Arc;

use futures::future::BoxFuture;
use millrace_front::{Front, Listener, Mount, Services};

use crate::connection;

/// Makes the front for the listeners of the protocol.
pub const MOUNT: Mount = Mount {
    protocol: "kafka",
    front: |services: &Services| Box::new(KafkaFront(services.clone())),
};

struct KafkaFront(Services);

impl Front for KafkaFront {
    fn serve(&self, listener: Listener) -> BoxFuture<'static, Result<(), String>> {
        let (services, settings) = (self.0.clone(), Arc::clone(listener.settings()));
        let refused = Arc::default();
        listener.serve_each(move |connection| {
            let (settings, refused) = (Arc::clone(&settings), Arc::clone(&refused));
            connection::serve(connection, services.clone(), settings, refused)
        })
    }
}
