//! Mounts the front.

use futures::future::BoxFuture;
use millrace_front::{Front, Listener, Mount};

/// Makes the front for the listeners of the protocol.
pub const MOUNT: Mount = Mount {
    protocol: "kafka",
    front: |_| Box::new(KafkaFront),
};

struct KafkaFront;

impl Front for KafkaFront {
    fn serve(&self, listener: Listener) -> BoxFuture<'static, Result<(), String>> {
        listener.serve_each(|_| async { Ok(()) })
    }
}
