//! Mounts the front.

use futures::future::BoxFuture;
use millrace_front::{Front, Listener, Mount};

/// Makes the front for the listeners of the protocol.
pub const MOUNT: Mount = Mount {
    protocol: "amqp",
    front: |_| Box::new(AmqpFront),
};

struct AmqpFront;

impl Front for AmqpFront {
    fn serve(&self, listener: Listener) -> BoxFuture<'static, Result<(), String>> {
        listener.serve_each(|_| async { Ok(()) })
    }
}
