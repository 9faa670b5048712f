//! Mounts the front, and gives each connection to the version of AMQP that its client speaks.

use std::io;
use std::sync::Arc;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use millrace_cluster::Cluster;
use millrace_front::{Connection, Front, Listener, ListenerSettings, Mount};
use tokio::io::AsyncWriteExt as _;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::connection::{self, FAREWELL_MAX, FrameSource, Greeting, Locks};
use crate::outbox::Outbox;
use crate::pacer::MethodQueues;
use crate::v1;
use crate::wire::PROTOCOL_HEADER;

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
        listener.serve_each(move |it| serve(front.clone(), Arc::clone(&settings), it))
    }
}

async fn serve(
    front: AmqpFront,
    settings: Arc<ListenerSettings>,
    connection: Connection,
) -> io::Result<()> {
    let link = connection.link().clone();
    let (read, mut write) = tokio::io::split(connection);
    let outbox = Arc::new(Outbox::new(link.unread().cloned()));
    let mut source = FrameSource::new(read, link.clone());
    let lost = CancellationToken::new();
    // The tasks of channels end also if this future is dropped.
    let _guard = lost.clone().drop_guard();
    let is_over = CancellationToken::new();
    let talking = async {
        let greeting = Greeting {
            front,
            settings,
            link: link.clone(),
            outbox: Arc::clone(&outbox),
            lost: lost.clone(),
        };
        match source
            .protocol_header()
            .await
            .map(|it| (it, v1::Protocol::of(&it)))
        {
            Ok((_, Some(first))) => v1::talk(greeting, &mut source, first).boxed().await,
            Ok((header, _)) if header == *PROTOCOL_HEADER => {
                connection::talk(greeting, &mut source).await
            }
            Ok(_) => {
                link.closing(&"the client does not speak AMQP 0-9-1 or 1.0");
                outbox.seal(|out| out.extend_from_slice(PROTOCOL_HEADER));
            }
            Err(_) => outbox.seal(|_| {}),
        }
        is_over.cancel();
    };
    let writing = async {
        let late = async {
            is_over.cancelled().await;
            sleep(FAREWELL_MAX).await;
        };
        let written = async {
            let written = outbox.write_to(&mut write).await;
            written.inspect_err(|_| lost.cancel())?;
            is_over.cancelled().await;
            write.shutdown().await
        };
        tokio::select! {
            written = written => written,
            () = late => Ok(()),
        }
    };
    tokio::join!(talking, writing).1
}
