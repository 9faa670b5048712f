//! The `Messages` service: finds messages, and counts dead letters by their cause.

use millrace_cluster::{ANSWER_BYTES_MAX, argument};
use millrace_proto::v1;
use millrace_proto::v1::messages_server::Messages;
use millrace_types::Offset;
use prost::Message as _;
use tonic::{Request, Response, Status};

use super::consumer::Client;
use super::serve::serve;
use super::{Front, caller};
use crate::status::status;
use crate::traffic::holding;

/// Implements `Messages`.
#[derive(Clone, Debug)]
pub(super) struct MessagesService(pub(super) Front);

serve! {
    impl Messages for MessagesService {
        fn search(v1::SearchRequest) -> v1::SearchResponse;
        fn causes(v1::CausesRequest) -> v1::CausesResponse;
    }
}

impl MessagesService {
    async fn search(
        &self,
        request: Request<v1::SearchRequest>,
    ) -> Result<Response<v1::SearchResponse>, Status> {
        self.0.admit()?;
        let Client { caller, unread, .. } = self.0.client(&request);
        // A search may wait for its turn. It reserves nothing meanwhile, because the memory for
        // replies is that of consumers, too.
        let room = unread.take(ANSWER_BYTES_MAX).await.map_err(status)?;
        let (bytes_max, room) = (room.bytes(), room.fit(0));
        let cluster = &self.0.cluster;
        let found = cluster.search_within(&caller, request.into_inner(), bytes_max);
        let found = found.await.map_err(status)?;
        Ok(holding(room.fit(found.encoded_len() as u64), found))
    }

    async fn causes(
        &self,
        request: Request<v1::CausesRequest>,
    ) -> Result<Response<v1::CausesResponse>, Status> {
        self.0.admit()?;
        let (caller, asked) = (caller(&request), request.get_ref());
        let address = argument::address(&asked.address).map_err(status)?;
        let from = Offset::new(asked.from);
        let counted = self.0.cluster.causes_from(&caller, &address, from);
        counted.await.map(Response::new).map_err(status)
    }
}
