//! The life of a connection: the handshake, reading its frames, and its end.
//!
//! Before the broker says `connection.close` or `close-ok`, the channels have finished what the
//! client had sent, and the exclusive queues are gone.

mod dispatch;
mod handshake;
mod locks;
mod socket;

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use millrace_cluster::{Lapse, Login, QueueOwner};
use millrace_front::{Connection, ListenerSettings};
use millrace_types::ErrorCode;
use tokio::io::AsyncWriteExt as _;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::client::{Client, general_fault, patient};
use crate::fault::{Code, Fault};
use crate::outbox::Outbox;
use crate::server::AmqpFront;
use crate::wire::Reply;
use dispatch::{Dispatcher, Request};
use handshake::{Greeting, Welcome};
use socket::FrameSource;

pub(crate) use locks::Locks;

/// Time for which channels may finish their work when the broker closes the connection.
const FINISH_MAX: Duration = Duration::from_secs(5);
/// Time in which the client has to read and answer the last frame.
const FAREWELL_MAX: Duration = Duration::from_secs(2);

/// How a connection ends.
#[derive(Debug)]
enum Ending {
    /// The client has asked for it.
    Closed,
    Failed(Fault),
    /// The socket has ended, or the client is silent.
    Lost,
}

impl<T: Into<Fault>> From<T> for Ending {
    fn from(fault: T) -> Self {
        Self::Failed(fault.into())
    }
}

pub(crate) async fn serve(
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
        // What happens once is boxed, so that an idle connection does not keep its memory.
        let ending = match Box::pin(greeting.shake_hands(&mut source)).await {
            Ok(welcome) => converse(welcome, &mut source).await,
            Err(ending) => ending,
        };
        if let Ending::Failed(fault) = &ending {
            fault.count(&link);
            link.closing(fault);
        }
        outbox.seal(match &ending {
            Ending::Closed => Some(Reply::CloseOk),
            Ending::Failed(fault) => Some(Reply::Close(fault)),
            Ending::Lost => None,
        });
        if matches!(ending, Ending::Failed(_)) {
            // A socket with unread bytes is reset at its close, which may hide the reason.
            Box::pin(timeout(FAREWELL_MAX, source.skip_to_close()))
                .await
                .ok();
        } else if matches!(ending, Ending::Closed) {
            // The client closes the socket first: Go's reports an end right after `close-ok` as an
            // error.
            let closed = Box::pin(timeout(FAREWELL_MAX, source.skip_to_end()));
            closed.await.ok();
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

/// Serves an open connection, and cleans up after it.
async fn converse(welcome: Welcome, source: &mut FrameSource) -> Ending {
    let (client, owner, mut lapse) = (welcome.client, welcome.owner, welcome.lapse);
    let mut dispatcher = Dispatcher::new(Arc::clone(&client));
    let mut draining = pin!(client.link.draining());
    let ending = loop {
        let request = tokio::select! {
            biased;
            () = client.lost.cancelled() => Err(Ending::Lost),
            fault = client.failed() => Err(fault.into()),
            () = &mut draining => Err(Fault::shutdown().into()),
            request = client.link.close_requested() => {
                Err(Fault::new(Code::ConnectionForced, request.text()).into())
            }
            refusal = lapse.ended() => {
                Err(Fault::new(Code::ConnectionForced, refusal.message).into())
            }
            request = dispatcher.run(source) => request,
        };
        match request {
            Ok(Request::UpdateSecret(id, secret)) => {
                let updating = update_secret(&client, &owner, &welcome.login_name, &secret);
                match Box::pin(updating).await {
                    Ok(renewed) => lapse = renewed,
                    Err(fault) => break fault.of(id).into(),
                }
            }
            Err(ending) => break ending,
        }
    };
    let ending = Box::pin(finish(&client, dispatcher, source, ending)).await;
    client.locks.forget(&client.outbox);
    // Otherwise, and if the catalogue does not answer in time, the deletion goes on in the
    // background. A lost client may be back already, and need the place of its old connection.
    let waits = !matches!(ending, Ending::Lost) || client.cluster.tasks().stop().is_draining();
    if waits && !client.cluster.is_cut_off() {
        Box::pin(timeout(FINISH_MAX, owner.close())).await.ok();
    }
    ending
}

/// Lets the channels finish, and returns the ending that the client is told.
async fn finish(
    client: &Client,
    dispatcher: Dispatcher,
    source: &mut FrameSource,
    ending: Ending,
) -> Ending {
    let channels = dispatcher.into_channels();
    let given_up = async {
        match ending {
            Ending::Closed => source.skip_to_end().await,
            // No channel can finish, and the client should not wait for that.
            Ending::Failed(ref fault) if client.cluster.is_cut_off() => {
                client.link.closing(fault);
                client.outbox.seal(Some(Reply::Close(fault)));
            }
            Ending::Failed(_) => sleep(FINISH_MAX).await,
            Ending::Lost => client.outbox.seal(None),
        }
        client.lost.cancel();
        std::future::pending::<()>().await;
    };
    tokio::select! {
        biased;
        () = given_up => {}
        () = channels.wait() => {}
    }
    // `close-ok` would tell the client that its last publishes and acks have arrived.
    match (ending, client.failure()) {
        (Ending::Closed, Some(fault)) => fault.into(),
        (ending, _) => ending,
    }
}

/// Replaces the password of a connection, for the same user. Returns the watch for its end.
async fn update_secret(
    client: &Client,
    owner: &QueueOwner,
    name: &str,
    password: &[u8],
) -> Result<Lapse, Fault> {
    let refused = |why: &str| {
        let text = format!("New secret was refused: {why}");
        Fault::new(Code::NotAllowed, text)
    };
    let login = Login {
        name,
        password,
        certificate: None,
    };
    let logged_in = client.cluster.login(client.link.caller(), login).await;
    let logged_in = logged_in.map_err(|refusal| match refusal.code.is_retryable() {
        true => general_fault(&refusal),
        false => refused(&refusal.message).because(refusal.code),
    })?;
    if logged_in
        .principal
        .is_some_and(|it| it.user() != client.terms.user)
    {
        return Err(refused("it belongs to another user").because(ErrorCode::Unauthenticated));
    }
    let caller = patient(logged_in.caller, owner);
    client.publisher.renew(&caller);
    client.callers.send_replace(caller);
    client.outbox.reply(0, Reply::UpdateSecretOk);
    Ok(logged_in.lapse)
}
