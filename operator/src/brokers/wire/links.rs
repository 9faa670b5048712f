//! Makes the calls about links over gRPC.

use std::net::IpAddr;
use std::time::Duration;

use millrace_proto::v1::links_client::LinksClient;
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status};

use super::{Wire, authorized, refused};
use crate::brokers::BackupRefusal;
use crate::token::Token;

/// Time limit for a call, in which the broker may wait for the source.
const LINK_TIMEOUT: Duration = Duration::from_secs(18);

impl Wire {
    /// Sends a message to one broker's service `Links`.
    pub(crate) async fn link_call<M, R, F>(
        &self,
        at: IpAddr,
        token: &Token,
        message: M,
        call: impl FnOnce(LinksClient<Channel>, Request<M>) -> F,
    ) -> Result<R, BackupRefusal>
    where
        F: Future<Output = Result<Response<R>, Status>>,
    {
        let client = LinksClient::new(self.channel_for(at, token, LINK_TIMEOUT).await?);
        let reply = call(client, authorized(message, token)?).await;
        reply
            .map(Response::into_inner)
            .map_err(|status| match status.code() {
                Code::Unavailable | Code::Unknown | Code::Cancelled => refused(&status).into(),
                _ => BackupRefusal::Refused(status.message().to_owned()),
            })
    }
}
