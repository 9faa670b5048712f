//! The `LinkSource` service, from which the brokers of another cluster copy.

use std::sync::Arc;

use futures::stream::{self, BoxStream};
use millrace_cluster::{LinkStream, Portion, Unread};
use millrace_proto::v1;
use millrace_proto::v1::link_source_server::LinkSource;
use tonic::{Request, Response, Status};

use super::Front;
use super::serve::serve;
use crate::status::status;
use crate::traffic::holding;

type PulledFrames = BoxStream<'static, Result<v1::LinkFrame, Status>>;

/// Implements `LinkSource`.
#[derive(Clone, Debug)]
pub(super) struct LinkSourceService(pub(super) Front);

serve! {
    impl LinkSource for LinkSourceService {
        type PullStream = PulledFrames;
        fn exchange(v1::LinkFrame) -> v1::LinkFrame;
        fn pull(v1::LinkFrame) -> PulledFrames;
    }
}

impl LinkSourceService {
    async fn exchange(
        &self,
        request: Request<v1::LinkFrame>,
    ) -> Result<Response<v1::LinkFrame>, Status> {
        self.0.admit()?;
        let client = self.0.client(&request);
        client.unread.ready().await.map_err(status)?;
        let answered = self
            .0
            .cluster
            .answer_link(&client.caller, request.into_inner().content);
        let content = answered.await.map_err(status)?;
        Ok(holding(
            client.unread.enter(content.len() as u64),
            v1::LinkFrame { content },
        ))
    }

    async fn pull(
        &self,
        request: Request<v1::LinkFrame>,
    ) -> Result<Response<PulledFrames>, Status> {
        self.0.admit()?;
        let (client, content) = (self.0.client(&request), request.into_inner().content);
        let bytes = 2 * content.len() as u64;
        let pull = OpenPull {
            _kept: client
                .caller
                .keep("a link's stream", bytes)
                .map_err(status)?,
            stream: self
                .0
                .cluster
                .serve_pull(&client.caller, content)
                .await
                .map_err(status)?,
            front: self.0.clone(),
            unread: client.unread,
            sending: None,
        };
        Ok(Response::new(Box::pin(stream::try_unfold(
            pull,
            OpenPull::step,
        ))))
    }
}

/// The transport asks for a frame when it has sent the last, so the window sets the pace.
struct OpenPull {
    front: Front,
    stream: LinkStream,
    unread: Arc<Unread>,
    sending: Option<Portion>,
    _kept: Option<Portion>,
}

impl OpenPull {
    async fn step(mut self) -> Result<Option<(v1::LinkFrame, Self)>, Status> {
        drop(self.sending.take());
        self.front.admit()?;
        let (content, memory) = self.stream.next_frame(&self.unread).await.map_err(status)?;
        self.sending = Some(memory);
        Ok(Some((v1::LinkFrame { content }, self)))
    }
}
