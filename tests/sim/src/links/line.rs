//! The way from a receiver to any node of its source. It is slow, and can be cut.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures::channel::{mpsc, oneshot};
use futures::future::BoxFuture;
use futures::{SinkExt as _, StreamExt as _};
use millrace_node::{Host as _, LinkEndpoint, LinkFrames, LinkRight, LinkRights, LinkTransport};
use millrace_types::{ErrorCode, Refusal};

use crate::client::{Client, ClientState};
use crate::clock::Time;
use crate::random::Random;

#[derive(Clone)]
pub(crate) struct Line {
    source: Arc<ClientState>,
    time: Arc<Time>,
    state: Arc<Mutex<LineState>>,
}

struct LineState {
    random: Random,
    /// All that is sent before this time arrives after it.
    cut_until: Duration,
    is_calm: bool,
}

impl Line {
    pub(crate) fn new(source: &Arc<ClientState>, time: &Arc<Time>, random: Random) -> Self {
        let state = LineState {
            random,
            cut_until: Duration::ZERO,
            is_calm: true,
        };
        Self {
            source: Arc::clone(source),
            time: Arc::clone(time),
            state: Arc::new(Mutex::new(state)),
        }
    }

    /// Cuts the line for a while. Afterwards, single pulls stall until `calm` is called.
    pub(crate) fn disturb(&self, millis: u64) {
        let mut state = self.state();
        (state.cut_until, state.is_calm) = (self.time.now() + Duration::from_millis(millis), false);
    }

    pub(crate) fn calm(&self) {
        let mut state = self.state();
        (state.cut_until, state.is_calm) = (Duration::ZERO, true);
    }

    fn state(&self) -> MutexGuard<'_, LineState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn delay(&self, stall_percent: u64) -> Duration {
        let mut state = self.state();
        let stalls = !state.is_calm && state.random.percent(stall_percent);
        let millis = state.random.within(1, if stalls { 2_500 } else { 50 });
        state.cut_until.saturating_sub(self.time.now()) + Duration::from_millis(millis)
    }

    fn send<F>(&self, serve: impl FnOnce(Self, Client) -> F + Send + 'static)
    where
        F: Future<Output = Option<()>> + Send + 'static,
    {
        let line = self.clone();
        let start = move |client: &Client| {
            let served = serve(line, client.clone());
            client.run(async move { served.await.unwrap_or_default() });
        };
        self.source
            .again(self.time.now() + self.delay(0), None, Box::new(start));
    }
}

impl LinkRights for Line {
    fn has(&self, _: LinkRight) -> BoxFuture<'_, Result<bool, Refusal>> {
        Box::pin(async { Ok(true) })
    }
}

impl LinkTransport for Line {
    fn call(&self, _: LinkEndpoint, request: Bytes) -> BoxFuture<'_, Result<Bytes, Refusal>> {
        let (sender, reply) = oneshot::channel();
        self.send(move |line, at| async move {
            let reply = at.broker.answer_link(&request, &line).await;
            at.host.sleep(line.delay(0)).await;
            sender.send(reply).ok()
        });
        let died = |_| Refusal::new(ErrorCode::ShardUnavailable, "the connection has ended");
        Box::pin(async move { reply.await.map_err(died)? })
    }

    fn pull(&self, _: LinkEndpoint, request: Bytes) -> BoxFuture<'_, Result<LinkFrames, Refusal>> {
        let (mut sender, frames) = mpsc::channel(2);
        let bytes_max = *self.state().random.pick(&[100, 1 << 20, 1 << 20]);
        self.send(move |line, at| async move {
            let mut pull = at.broker.serve_pull(&request).await.ok()?;
            loop {
                let frame = pull.next_frame(&line, bytes_max).await;
                let is_last = frame.is_err();
                at.host.sleep(line.delay(30)).await;
                sender.send(frame).await.ok().filter(|()| !is_last)?;
            }
        });
        let frames: LinkFrames = frames.boxed();
        Box::pin(async move { Ok(frames) })
    }
}
