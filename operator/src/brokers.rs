//! Calls single brokers: queries and commands. This module decides which pods are called, and in
//! which order; it does not interpret the answers.

use std::net::IpAddr;
use std::time::Duration;

mod backups;
mod encryption;
pub(crate) mod facts;
#[cfg(test)]
mod processes;
mod ruling;
mod wire;

use futures::future::{BoxFuture, join_all};
use millrace_crds::FoundingStatus;
use millrace_crds::access::Issuer;
use millrace_crds::scram::ScramVerifier;
use millrace_proto::v1::{
    AccountId, CheckAccountsRequest, ReviewTokensRequest, ReviewTokensResponse,
};

use crate::brokers::facts::{
    Act, Answer, BrokerCertificate, ClusterId, Question, Reply, Said, View,
};
use crate::certificate::Certificate;
use crate::pods::Pod;
use crate::token::Token;

pub(crate) use backups::{BackupCalls, BackupRefusal, first_reply};
pub(crate) use ruling::{BrokerNeeds, RightQuestion, Ruling};
pub(crate) use wire::Wire;

/// Time limit for a connection. A broker that does not accept within it counts as unreachable.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Time limit for a call. Every call made here is answered from memory, or after one round among
/// the brokers.
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// What brokers get of an access key. Not printable.
#[derive(Clone)]
pub(crate) struct SigningKeys {
    /// `NAMESPACE.SECRET`. Users cannot choose it, so no namespace can take the id of another one.
    pub(crate) id: String,
    /// Namespace of Secret and ServiceAccount.
    pub(crate) namespace: String,
    pub(crate) service_account: String,
    /// Days as `YYYYMMDD`, with a key that verifies signatures of that day.
    pub(crate) days: Vec<(String, [u8; 32])>,
    /// Verifiers for SCRAM; none in a cluster without a listener that offers it.
    pub(crate) scram: Vec<ScramVerifier>,
}

/// A broker refused a call or did not answer; the text says why.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Unanswered(pub(crate) String);

/// Calls a broker at the address of its pod.
#[tonic::async_trait]
pub(crate) trait Brokers: Send + Sync {
    /// Asks a broker for its node id, its cluster and its free disk space.
    async fn identify(&self, at: IpAddr, token: &Token) -> Result<Said, Unanswered>;

    /// Tells a broker the founding record: cluster id and founders. Idempotent.
    async fn bootstrap(
        &self,
        at: IpAddr,
        token: &Token,
        cluster: &ClusterId,
        founding: &FoundingStatus,
    ) -> Result<(), Unanswered>;

    /// Asks a broker for the nodes and shards of the whole cluster.
    async fn view(&self, at: IpAddr, token: &Token) -> Result<View, Unanswered>;

    /// Asks any broker of the cluster a question about one node.
    async fn ask(&self, at: IpAddr, token: &Token, what: &Question) -> Result<Answer, Unanswered>;

    /// Asks any broker of the cluster to carry out an action on the node with the id `node`.
    async fn act(&self, at: IpAddr, token: &Token, act: Act, node: &str) -> Result<(), Unanswered>;

    /// Sets the number of replicas of the cluster's ordinary data shards.
    async fn set_replication(&self, _: IpAddr, _: &Token, _: u32) -> Result<(), Unanswered> {
        Err(Unanswered("the broker cannot add replicas".to_owned()))
    }

    /// Raises the number of the cluster's ordinary data shards.
    async fn set_shards(&self, _: IpAddr, _: &Token, _: u32) -> Result<(), Unanswered> {
        Err(Unanswered("the broker cannot add shards".to_owned()))
    }

    /// Orders the node with the id `node`, which must be at this address, to recover shards from
    /// its replicas alone, without those of other nodes.
    async fn recover(&self, at: IpAddr, token: &Token, node: &str) -> Result<Reply, Unanswered>;

    /// Orders the node with this id and address to begin lost shards of one replica empty.
    async fn begin_empty(
        &self,
        _: IpAddr,
        _: &Token,
        _: &str,
        _: &[u32],
    ) -> Result<(), Unanswered> {
        Err(Unanswered(
            "the broker cannot begin shards empty".to_owned(),
        ))
    }

    /// Asks any broker of the cluster to recover each shard that has lost its majority from its
    /// latest copy. Idempotent.
    async fn restore(&self, at: IpAddr, token: &Token) -> Result<Reply, Unanswered>;

    /// Gives a broker decisions about rights, and returns what it needs. If that is nothing, it
    /// answers after `wait`.
    async fn decide(
        &self,
        at: IpAddr,
        token: &Token,
        rulings: &[Ruling],
        wait: Duration,
    ) -> Result<BrokerNeeds, Unanswered>;

    /// Gives a broker the newest keys for tokens. Most fakes need none.
    async fn renew_keys(&self, _: IpAddr, _: &Token, _: &[Issuer]) -> Result<(), Unanswered> {
        Ok(())
    }

    /// Tells a broker which ServiceAccounts exist, and returns those that it wants to have checked
    /// next. If there are none, it answers after the duration.
    async fn check_accounts(
        &self,
        _: IpAddr,
        _: &Token,
        _: CheckAccountsRequest,
        _: Duration,
    ) -> Result<Vec<AccountId>, Unanswered> {
        Err(Unanswered("the broker checks no accounts".to_owned()))
    }

    /// Like `check_accounts`, for tokens that the broker has no key for.
    async fn review_tokens(
        &self,
        _: IpAddr,
        _: &Token,
        _: ReviewTokensRequest,
        _: Duration,
    ) -> Result<ReviewTokensResponse, Unanswered> {
        Err(Unanswered("the broker has no tokens reviewed".to_owned()))
    }

    /// Replaces all access keys of a broker.
    async fn set_access_keys(
        &self,
        _: IpAddr,
        _: &Token,
        _: &[SigningKeys],
    ) -> Result<(), Unanswered> {
        Err(Unanswered("the broker can have no access keys".to_owned()))
    }

    /// The token with the certificate by which to trust the control port of a broker; `None` for
    /// plaintext, which fakes use.
    async fn trust(&self, _: IpAddr, _: &Token) -> Option<Token> {
        None
    }

    /// Sets whether a broker refuses other brokers that do not encrypt their connections.
    async fn require_encryption(&self, _: IpAddr, _: &Token, _: bool) -> Result<(), Unanswered> {
        Err(Unanswered("the broker can have no certificate".to_owned()))
    }

    /// Asks a broker for its certificate, and for a request for the next one. Brokers of an earlier
    /// version, and most fakes, can have none.
    async fn certificate(&self, _: IpAddr, _: &Token) -> Result<BrokerCertificate, Unanswered> {
        Ok(BrokerCertificate::Unsupported)
    }

    /// Gives a broker the authorities that it has to trust, and a certificate for its last request;
    /// with `None` it keeps the one that it has.
    async fn certify(
        &self,
        _: IpAddr,
        _: &Token,
        _: Option<&Certificate>,
        _: &[Certificate],
    ) -> Result<(), Unanswered> {
        Err(Unanswered("the broker can have no certificate".to_owned()))
    }
}

/// Asks every broker for its identity, all at the same time. Returns the answers with the names of
/// their pods; pods without an address, or being deleted, are left out.
pub(crate) async fn identities(
    brokers: &dyn Brokers,
    token: &Token,
    pods: &[Pod],
) -> Vec<(String, Said)> {
    let staying = pods.iter().filter(|pod| !pod.leaving);
    let (names, asked): (Vec<String>, Vec<_>) = staying
        .filter_map(|pod| Some((pod.name.clone(), brokers.identify(pod.address?, token))))
        .unzip();
    let said = join_all(asked).await.into_iter();
    let said = said.map(|said| said.unwrap_or_else(|error| Said::Nothing(error.to_string())));
    names.into_iter().zip(said).collect()
}

/// Addresses for calls that any broker can answer: ready pods first, and none that is being
/// deleted.
pub(crate) fn addresses(pods: &[Pod]) -> Vec<IpAddr> {
    let staying = pods.iter().filter(|pod| !pod.leaving);
    let (ready, others): (Vec<&Pod>, Vec<&Pod>) = staying.partition(|pod| pod.ready);
    let all = ready.into_iter().chain(others);
    all.filter_map(|pod| pod.address).collect()
}

/// Calls the brokers one after the other and returns the first answer.
///
/// # Errors
/// The error of the last broker, when none answers.
pub(crate) async fn first<'a, T>(
    addresses: &[IpAddr],
    ask: impl Fn(IpAddr) -> BoxFuture<'a, Result<T, Unanswered>> + Send,
) -> Result<T, Unanswered> {
    let mut last = Unanswered("no broker has an address".to_owned());
    for address in addresses {
        match ask(*address).await {
            Ok(answer) => return Ok(answer),
            Err(unanswered) => last = unanswered,
        }
    }
    Err(last)
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use futures::future::ready;

    use super::*;

    fn pod(name: &str, last: u8, ready: bool) -> Pod {
        Pod {
            name: name.to_owned(),
            ready,
            address: Some(IpAddr::from([10, 0, 0, last])),
            ..Pod::default()
        }
    }

    #[tokio::test]
    async fn brokers_that_serve_are_asked_first_and_the_next_one_when_one_is_silent() {
        let leaving = Pod {
            leaving: true,
            ..pod("c", 3, true)
        };
        let pods = [pod("a", 1, false), pod("b", 2, true), leaving];
        let addresses = addresses(&pods);

        let silent = addresses[0];
        let answered = first(&addresses, |at| {
            let answer = (at != silent).then_some(at);
            ready(answer.ok_or_else(|| Unanswered("busy".to_owned()))).boxed()
        });

        assert_eq!(answered.await, Ok(IpAddr::from([10, 0, 0, 1])));
        assert_eq!(addresses[0], IpAddr::from([10, 0, 0, 2]));
    }
}
