//! The life of a connection: the handshake, reading its frames, and its end.
//!
//! Before the broker says `connection.close` or `close-ok`, the channels have finished what the
//! client had sent, and the exclusive queues are gone.

mod dispatch;
mod handshake;
mod locks;
mod socket;

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use millrace_cluster::Login;
use millrace_types::ErrorCode;
use tokio::time::{sleep, timeout};
use tokio_util::task::TaskTracker;

use crate::client::{general_fault, patient};
use crate::fault::{Code, Fault};
use crate::wire::Reply;
use dispatch::{Dispatcher, Request};

pub(crate) use handshake::{Greeting, Welcome, credentials};
pub(crate) use locks::Locks;
pub(crate) use socket::FrameSource;

/// Time for which channels may finish their work when the broker closes the connection.
const FINISH_MAX: Duration = Duration::from_secs(5);
/// Time in which the client has to read and answer the last frame.
pub(crate) const FAREWELL_MAX: Duration = Duration::from_secs(2);

/// How a connection ends.
#[derive(Debug)]
pub(crate) enum Ending {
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

/// Serves a client of AMQP 0-9-1 from its protocol header to the broker's last frame.
pub(crate) async fn talk(greeting: Greeting, source: &mut FrameSource) {
    let (link, outbox) = (greeting.link.clone(), Arc::clone(&greeting.outbox));
    // What happens once is boxed, so that an idle connection does not keep its memory.
    let ending = match Box::pin(greeting.shake_hands(source)).await {
        Ok(welcome) => converse(welcome, source).await,
        Err(ending) => ending,
    };
    if let Ending::Failed(fault) = &ending {
        fault.count(&link);
        link.closing(fault);
    }
    outbox.seal(|out| last_frame(out, &ending));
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
}

fn last_frame(out: &mut BytesMut, ending: &Ending) {
    match ending {
        Ending::Closed => Reply::CloseOk.encode(out, 0),
        Ending::Failed(fault) => Reply::Close(fault).encode(out, 0),
        Ending::Lost => {}
    }
}

/// Serves an open connection, and cleans up after it.
async fn converse(mut welcome: Welcome, source: &mut FrameSource) -> Ending {
    let client = Arc::clone(&welcome.client);
    source.client = Arc::downgrade(&client);
    let mut dispatcher = Dispatcher::new(Arc::clone(&client));
    let mut draining = pin!(client.link.draining());
    let ending = loop {
        let request = tokio::select! {
            biased;
            () = client.lost.cancelled() => Err(Ending::Lost),
            fault = client.failed() => Err(fault.into()),
            fault = client.host_moved() => Err(fault.into()),
            () = &mut draining => Err(Fault::shutdown().into()),
            request = client.link.close_requested() => {
                Err(Fault::new(Code::ConnectionForced, request.text()).into())
            }
            refusal = welcome.lapse.ended() => {
                Err(Fault::new(Code::ConnectionForced, refusal.message).into())
            }
            request = dispatcher.run(source) => request,
        };
        match request {
            Ok(Request::UpdateSecret(id, secret)) => match Box::pin(welcome.renew(&secret)).await {
                Ok(()) => client.outbox.reply(0, Reply::UpdateSecretOk),
                Err(fault) => break fault.of(id).into(),
            },
            Err(ending) => break ending,
        }
    };
    Box::pin(welcome.finish(dispatcher.into_channels(), source, ending, last_frame)).await
}

impl Welcome {
    /// Lets the channels or links finish, deletes the exclusive queues, and returns the ending that
    /// the client is told.
    pub(crate) async fn finish(
        self,
        tasks: TaskTracker,
        source: &mut FrameSource,
        ending: Ending,
        last_frame: fn(&mut BytesMut, &Ending),
    ) -> Ending {
        let client = &self.client;
        let given_up = async {
            match ending {
                Ending::Closed => source.skip_to_end().await,
                // No channel can finish, and the client should not wait for that.
                Ending::Failed(ref fault) if client.cluster.is_cut_off() => {
                    client.link.closing(fault);
                    client.outbox.seal(|out| last_frame(out, &ending));
                }
                Ending::Failed(_) => sleep(FINISH_MAX).await,
                Ending::Lost => client.outbox.seal(|_| {}),
            }
            client.lost.cancel();
            std::future::pending::<()>().await;
        };
        tokio::select! {
            biased;
            () = given_up => {}
            () = tasks.wait() => {}
        }
        client.locks.forget(&client.outbox);
        // Otherwise, and if the catalogue does not answer in time, the deletion goes on in the
        // background. A lost client may be back already, and need the place of its old connection.
        let waits = !matches!(ending, Ending::Lost) || client.cluster.tasks().stop().is_draining();
        if waits && !client.cluster.is_cut_off() {
            Box::pin(timeout(FINISH_MAX, self.owner.close())).await.ok();
        }
        // `close-ok` would tell the client that its last publishes and acks have arrived.
        match (ending, client.failure()) {
            (Ending::Closed, Some(fault)) => fault.into(),
            (ending, _) => ending,
        }
    }

    /// Replaces the password of the connection, for the same user.
    pub(crate) async fn renew(&mut self, password: &[u8]) -> Result<(), Fault> {
        let (client, name) = (&self.client, &self.login_name);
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
        let caller = patient(logged_in.caller, &self.owner);
        client.publisher.renew(&caller);
        client.callers.send_replace(caller);
        self.lapse = logged_in.lapse;
        Ok(())
    }
}
