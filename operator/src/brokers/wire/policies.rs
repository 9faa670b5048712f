//! Makes the calls about queue policies over gRPC.

use std::net::IpAddr;
use std::time::Duration;

use millrace_proto::v1::policies_client::PoliciesClient;
use millrace_proto::v1::{DeletePolicyRequest, ListPoliciesRequest, PutPolicyRequest, QueuePolicy};
use tonic::transport::Channel;
use tonic::{Code, Status};

use super::{Wire, authorized, refused};
use crate::brokers::BackupRefusal;
use crate::token::Token;

/// Time limit for a call, in which the broker may wait for an election.
const POLICY_TIMEOUT: Duration = Duration::from_secs(15);
/// Holds all policies of a cluster at their largest.
const LIST_BYTES_MAX: usize = 64 << 20;

impl Wire {
    /// The policies of a namespace, or of all if it is empty.
    pub(crate) async fn policies(
        &self,
        at: IpAddr,
        token: &Token,
        namespace: &str,
    ) -> Result<Vec<QueuePolicy>, BackupRefusal> {
        let namespace = namespace.to_owned();
        let request = authorized(ListPoliciesRequest { namespace }, token)?;
        let reply = self.policies_at(at, token).await?.list(request).await;
        Ok(reply.map_err(failure)?.into_inner().policies)
    }

    /// Returns a sentence for each kind of object that the policy matches and leaves alone.
    pub(crate) async fn put_policy(
        &self,
        at: IpAddr,
        token: &Token,
        policy: &QueuePolicy,
    ) -> Result<Vec<String>, BackupRefusal> {
        let (policy, dry_run) = (Some(policy.clone()), false);
        let request = authorized(PutPolicyRequest { policy, dry_run }, token)?;
        let reply = self.policies_at(at, token).await?.put(request).await;
        Ok(reply.map_err(failure)?.into_inner().skipped)
    }

    pub(crate) async fn delete_policy(
        &self,
        at: IpAddr,
        token: &Token,
        policy: &QueuePolicy,
    ) -> Result<(), BackupRefusal> {
        let request = DeletePolicyRequest {
            namespace: policy.namespace.clone(),
            name: policy.name.clone(),
            dry_run: false,
        };
        let request = authorized(request, token)?;
        let reply = self.policies_at(at, token).await?.delete(request).await;
        reply.map(drop).map_err(failure)
    }

    async fn policies_at(
        &self,
        at: IpAddr,
        token: &Token,
    ) -> Result<PoliciesClient<Channel>, BackupRefusal> {
        let channel = self.channel_for(at, token, POLICY_TIMEOUT).await?;
        Ok(PoliciesClient::new(channel).max_decoding_message_size(LIST_BYTES_MAX))
    }
}

fn failure(status: Status) -> BackupRefusal {
    match status.code() {
        Code::InvalidArgument | Code::ResourceExhausted => {
            BackupRefusal::Refused(status.message().to_owned())
        }
        _ => refused(&status).into(),
    }
}
