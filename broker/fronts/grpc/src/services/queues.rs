//! The `Queues` service: changes the messages of a queue, and pauses it.

use millrace_cluster::argument::{self, invalid};
use millrace_cluster::{PurgeOptions, paused};
use millrace_proto::v1;
use millrace_proto::v1::queues_server::Queues;
use millrace_types::{AddressError, Offset};
use tonic::{Request, Response, Status};

use super::serve::serve;
use super::{Front, caller};
use crate::status::status;

/// Implements `Queues`.
#[derive(Clone, Debug)]
pub(super) struct QueuesService(pub(super) Front);

serve! {
    impl Queues for QueuesService {
        fn purge(v1::PurgeRequest) -> v1::PurgeResponse;
        fn pause(v1::PauseRequest) -> v1::PauseResponse;
        fn cancel(v1::CancelRequest) -> v1::CancelResponse;
        fn retry(v1::RetryRequest) -> v1::RetryResponse;
        fn send(v1::SendRequest) -> v1::SendResponse;
        fn start_redrive(v1::StartRedriveRequest) -> v1::Redrive;
        fn list_redrives(v1::ListRedrivesRequest) -> v1::ListRedrivesResponse;
        fn cancel_redrive(v1::CancelRedriveRequest) -> v1::CancelRedriveResponse;
        fn list_outboxes(v1::ListOutboxesRequest) -> v1::ListOutboxesResponse;
        fn discard_outbox(v1::DiscardOutboxRequest) -> v1::DiscardOutboxResponse;
    }
}

impl QueuesService {
    async fn purge(
        &self,
        request: Request<v1::PurgeRequest>,
    ) -> Result<Response<v1::PurgeResponse>, Status> {
        self.0.admit()?;
        let caller = caller(&request);
        let address = argument::address(&request.get_ref().address).map_err(status)?;
        let asked = request.get_ref();
        let options = PurgeOptions {
            in_flight: asked.in_flight,
            dedup_ids: asked.dedup_ids,
            copies: asked.copies,
        };
        let purged = self.0.cluster.purge(&caller, &address, options).await;
        let purged = purged.map_err(status)?;
        Ok(Response::new(v1::PurgeResponse {
            removed: purged.removed,
            left_in_topics: purged.left_in_topics,
        }))
    }

    async fn pause(
        &self,
        request: Request<v1::PauseRequest>,
    ) -> Result<Response<v1::PauseResponse>, Status> {
        self.0.admit()?;
        let caller = caller(&request);
        let request = request.into_inner();
        let address = argument::address(&request.address).map_err(status)?;
        let wanted = v1::Paused::try_from(request.paused).map_err(|_| {
            let text = format!("{} is not known", request.paused);
            status(invalid("paused", text))
        })?;
        let done = self
            .0
            .cluster
            .pause(&caller, &address, paused(wanted))
            .await;
        done.map_err(status)?;
        Ok(Response::new(v1::PauseResponse {}))
    }

    async fn cancel(
        &self,
        request: Request<v1::CancelRequest>,
    ) -> Result<Response<v1::CancelResponse>, Status> {
        self.0.admit()?;
        let caller = caller(&request);
        let request = request.into_inner();
        let address = argument::address(&request.address).map_err(status)?;
        let offsets = request.offsets.into_iter().map(Offset::new).collect();
        let missed = self.0.cluster.cancel(&caller, &address, offsets).await;
        let missed = missed.map_err(status)?.into_iter().map(Offset::get);
        Ok(Response::new(v1::CancelResponse {
            missed: missed.collect(),
        }))
    }

    async fn retry(
        &self,
        request: Request<v1::RetryRequest>,
    ) -> Result<Response<v1::RetryResponse>, Status> {
        self.0.admit()?;
        let caller = caller(&request);
        let request = request.into_inner();
        let address = argument::address(&request.address).map_err(status)?;
        let offsets = request.offsets.into_iter().map(Offset::new).collect();
        let retried = self.0.cluster.retry(&caller, &address, offsets).await;
        let (retried, missed) = retried.map_err(status)?;
        Ok(Response::new(v1::RetryResponse {
            retried,
            missed: missed.into_iter().map(Offset::get).collect(),
        }))
    }

    async fn send(
        &self,
        request: Request<v1::SendRequest>,
    ) -> Result<Response<v1::SendResponse>, Status> {
        self.0.admit()?;
        let caller = caller(&request);
        let request = request.into_inner();
        let address = argument::address(&request.address).map_err(status)?;
        let to = request
            .to
            .parse()
            .map_err(|error: AddressError| status(invalid("to", error.to_string())))?;
        let offsets = request.offsets.into_iter().map(Offset::new).collect();
        let sent = self
            .0
            .cluster
            .send_on(&caller, &address, &to, offsets)
            .await;
        let sent = sent.map_err(status)?;
        Ok(Response::new(v1::SendResponse { sent }))
    }

    async fn start_redrive(
        &self,
        request: Request<v1::StartRedriveRequest>,
    ) -> Result<Response<v1::Redrive>, Status> {
        self.0.admit()?;
        let caller = caller(&request);
        let started = self.0.cluster.start_redrive(&caller, request.into_inner());
        started.await.map(Response::new).map_err(status)
    }

    async fn list_redrives(
        &self,
        request: Request<v1::ListRedrivesRequest>,
    ) -> Result<Response<v1::ListRedrivesResponse>, Status> {
        let caller = caller(&request);
        let listed = self.0.cluster.redrives(&caller, request.into_inner());
        listed.await.map(Response::new).map_err(status)
    }

    async fn cancel_redrive(
        &self,
        request: Request<v1::CancelRedriveRequest>,
    ) -> Result<Response<v1::CancelRedriveResponse>, Status> {
        let (caller, id) = (caller(&request), &request.get_ref().id);
        let redrive = self.0.cluster.cancel_redrive(&caller, id).await;
        let redrive = redrive.map_err(status)?;
        Ok(Response::new(v1::CancelRedriveResponse { redrive }))
    }

    async fn list_outboxes(
        &self,
        request: Request<v1::ListOutboxesRequest>,
    ) -> Result<Response<v1::ListOutboxesResponse>, Status> {
        let (caller, asked) = (caller(&request), request.get_ref());
        let namespace = Some(asked.namespace.as_str()).filter(|it| !it.is_empty());
        let listed = self.0.cluster.deleted_outboxes(&caller, namespace);
        listed.await.map(Response::new).map_err(status)
    }

    async fn discard_outbox(
        &self,
        request: Request<v1::DiscardOutboxRequest>,
    ) -> Result<Response<v1::DiscardOutboxResponse>, Status> {
        self.0.admit()?;
        let caller = caller(&request);
        let address = argument::address(&request.get_ref().address).map_err(status)?;
        let discarded = self.0.cluster.discard_outbox(&caller, &address);
        let discarded = discarded.await.map_err(status)?;
        Ok(Response::new(v1::DiscardOutboxResponse { discarded }))
    }
}
