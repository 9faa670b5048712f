//! Calls brokers over gRPC, at the control ports of their pods.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use k8s_openapi::jiff::Timestamp;
use millrace_crds::FoundingStatus;
use millrace_crds::access::Issuer;
use millrace_crds::scram::ScramVerifier;
use millrace_proto::membership::v1::identify_response::State;
use millrace_proto::membership::v1::membership_client::MembershipClient;
use millrace_proto::membership::v1::{
    BootstrapRequest, Founder, Founding, IdentifyRequest, RecoverRequest, RecoverResponse,
    RestoreRequest, RestoreResponse,
};
use millrace_proto::v1::access_client::AccessClient;
use millrace_proto::v1::certificates_client::CertificatesClient;
use millrace_proto::v1::cluster_client::ClusterClient;
use millrace_proto::v1::{
    self, AccessDecision, AccessQuestion, CertificateState, DecideRequest,
    DescribeCertificateRequest, InstallCertificateRequest, NodeHosting, NodeRequest, NodesRequest,
    RequireEncryptionRequest, SetShardsRequest, ShardsRequest, TokenIssuer,
};
use tokio::time::timeout;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Response, Status};

use super::encryption::{self, EncryptedPorts};
use super::{Brokers, CALL_TIMEOUT, CONNECT_TIMEOUT, Unanswered};
use crate::brokers::facts::{
    Act, Answer, AppliedState, Blocker, BrokerCertificate, ClusterId, Leader, Node, PeerEncryption,
    Question, Reply, Room, Said, Shard, View,
};
use crate::brokers::{BrokerNeeds, RightQuestion, Ruling, SigningKeys};
use crate::certificate::Certificate;
use crate::names;
use crate::token::Token;

mod backups;
mod copies;
mod links;
mod policies;

/// Upper bound of an answer. 256 shards on nine nodes take a few tens of kilobytes.
const ANSWER_BYTES_MAX: usize = 4 << 20;

/// Implements [`Brokers`] over gRPC.
#[derive(Debug)]
pub(crate) struct Wire {
    /// Control port of all brokers; tests use another one.
    control_port: u16,
    encrypted: EncryptedPorts,
}

impl Wire {
    /// Calls brokers at this port.
    pub(crate) fn new(control_port: u16) -> Self {
        let encrypted = EncryptedPorts::default();
        Self {
            control_port,
            encrypted,
        }
    }

    /// Opens a connection for one call. Connections are not reused, because the address may belong
    /// to another pod by the next call.
    async fn channel(&self, at: IpAddr, token: &Token) -> Result<Channel, Unanswered> {
        self.channel_for(at, token, CALL_TIMEOUT).await
    }

    /// Opens a connection for a call that may take longer than others.
    async fn channel_for(
        &self,
        at: IpAddr,
        token: &Token,
        limit: Duration,
    ) -> Result<Channel, Unanswered> {
        let endpoint = match self.trust(at, token).await {
            Some(token) => encryption::endpoint(SocketAddr::new(at, self.control_port), &token),
            None => Endpoint::from_shared(names::pod_url(at, self.control_port)),
        };
        let endpoint = endpoint.map_err(|error| unanswered(&error))?;
        let endpoint = endpoint.connect_timeout(CONNECT_TIMEOUT).timeout(limit);
        // Neither limit of the endpoint covers the TLS handshake.
        let channel = timeout(CALL_TIMEOUT, endpoint.connect()).await;
        let channel = channel.map_err(|_| Unanswered("no TLS handshake in time".to_owned()))?;
        channel.map_err(|error| {
            self.encrypted.forget(at);
            unanswered(&error)
        })
    }
}

fn unanswered(error: &(dyn std::error::Error + 'static)) -> Unanswered {
    Unanswered(crate::report(error))
}

fn refused(status: &Status) -> Unanswered {
    Unanswered(status.message().to_owned())
}

/// Adds the bearer token, which every call to the control port needs.
fn authorized<T>(message: T, token: &Token) -> Result<Request<T>, Unanswered> {
    let bearer = format!("Bearer {}", token.reveal()).into_bytes();
    let bearer = MetadataValue::<Ascii>::try_from(bearer)
        .map_err(|_| Unanswered("the token cannot be sent in a header".to_owned()))?;
    let mut request = Request::new(message);
    request.metadata_mut().insert("authorization", bearer);
    Ok(request)
}

/// Formats a node id as the brokers do: 16 hexadecimal digits.
fn text(node_id: u64) -> String {
    format!("{node_id:016x}")
}

fn number(node_id: &str) -> Result<u64, Unanswered> {
    u64::from_str_radix(node_id, 16)
        .map_err(|_| Unanswered(format!("{node_id:?} is no id of a node")))
}

/// Converts the founding record to its gRPC message.
fn record(cluster: &ClusterId, founding: &FoundingStatus) -> Result<Founding, Unanswered> {
    let small = |number: i32| {
        u32::try_from(number).map_err(|_| Unanswered(format!("{number} cannot be recorded")))
    };
    let founder = |founder: &millrace_crds::FounderStatus| {
        Ok(Founder {
            node_id: number(&founder.node_id)?,
            peer_address: founder.address.clone(),
        })
    };
    Ok(Founding {
        cluster_id: cluster.as_str().to_owned(),
        shards: small(founding.shards)?,
        replication: small(founding.replication)?,
        founders: founding
            .founders
            .iter()
            .map(founder)
            .collect::<Result<_, _>>()?,
    })
}

#[tonic::async_trait]
impl Brokers for Wire {
    async fn identify(&self, at: IpAddr, token: &Token) -> Result<Said, Unanswered> {
        let request = authorized(IdentifyRequest {}, token)?;
        let mut client = MembershipClient::new(self.channel(at, token).await?);
        let answer = client.identify(request).await;
        let answer = answer.map_err(|status| refused(&status))?.into_inner();
        let node_id = text(answer.node_id);
        match answer.state() {
            State::Empty | State::Joining => Ok(Said::Empty { node_id }),
            State::Member => Ok(Said::Member {
                node_id,
                cluster_id: answer.cluster_id,
                room: answer.disk.map(|disk| Room {
                    free: disk.free_bytes,
                    reserve: disk.reserve_bytes,
                }),
                outdated: answer.outdated_shards,
                applied: AppliedState {
                    access_digest: answer.access_digest.to_vec(),
                    moving_shards: answer.moving_shards,
                },
            }),
            State::Unspecified => Err(Unanswered("the broker is in an unknown state".to_owned())),
        }
    }

    async fn bootstrap(
        &self,
        at: IpAddr,
        token: &Token,
        cluster: &ClusterId,
        founding: &FoundingStatus,
    ) -> Result<(), Unanswered> {
        let founding = Some(record(cluster, founding)?);
        let request = authorized(BootstrapRequest { founding }, token)?;
        let mut client = MembershipClient::new(self.channel(at, token).await?);
        let told = client.bootstrap(request).await;
        told.map(drop).map_err(|status| refused(&status))
    }

    async fn view(&self, at: IpAddr, token: &Token) -> Result<View, Unanswered> {
        let channel = self.channel(at, token).await?;
        let mut client = ClusterClient::new(channel).max_decoding_message_size(ANSWER_BYTES_MAX);
        let nodes = client.nodes(authorized(NodesRequest {}, token)?).await;
        let nodes = nodes.map_err(|status| refused(&status))?.into_inner();
        let shards = client.shards(authorized(ShardsRequest {}, token)?).await;
        let shards = shards.map_err(|status| refused(&status))?.into_inner();
        let feature_level = nodes.feature_level;
        Ok(View {
            feature_level,
            ordinary_shards: Some(shards.ordinary_shards).filter(|it| *it > 0),
            ..view(nodes.nodes, &shards.shards)
        })
    }

    async fn ask(&self, at: IpAddr, token: &Token, what: &Question) -> Result<Answer, Unanswered> {
        let mut client = ClusterClient::new(self.channel(at, token).await?);
        let answer = match what {
            Question::CanStop(node) => client.can_stop(about(node, token)?).await,
            Question::CaughtUp(node) => client.caught_up(about(node, token)?).await,
        };
        let blockers = answer.map_err(|status| refused(&status))?.into_inner();
        let blockers: Vec<Blocker> = blockers.blockers.into_iter().map(blocker).collect();
        Ok(match blockers.is_empty() {
            true => Answer::Yes,
            false => Answer::No(blockers),
        })
    }

    async fn act(&self, at: IpAddr, token: &Token, act: Act, node: &str) -> Result<(), Unanswered> {
        let mut client = ClusterClient::new(self.channel(at, token).await?);
        let ordered = match act {
            Act::Drain => client.drain_node(about(node, token)?).await,
            Act::Undrain => client.undrain_node(about(node, token)?).await,
            Act::Cordon => client.cordon_node(about(node, token)?).await,
            Act::Uncordon => client.uncordon_node(about(node, token)?).await,
            Act::Forget => client.forget_node(about(node, token)?).await,
        };
        if act == Act::Forget
            && ordered
                .as_ref()
                .is_err_and(|it| it.code() == Code::NotFound)
        {
            // The brokers have already removed the node. They do this by themselves when a new node
            // has its address.
            return Ok(());
        }
        ordered.map(drop).map_err(|status| refused(&status))
    }

    async fn set_replication(&self, at: IpAddr, token: &Token, to: u32) -> Result<(), Unanswered> {
        let request = authorized(v1::SetReplicationRequest { replication: to }, token)?;
        let mut client = ClusterClient::new(self.channel(at, token).await?);
        let set = client.set_replication(request).await;
        set.map(drop).map_err(|status| refused(&status))
    }

    async fn set_shards(&self, at: IpAddr, token: &Token, shards: u32) -> Result<(), Unanswered> {
        let request = authorized(SetShardsRequest { shards }, token)?;
        let mut client = ClusterClient::new(self.channel(at, token).await?);
        let set = client.set_shards(request).await;
        set.map(drop).map_err(|status| refused(&status))
    }

    async fn recover(&self, at: IpAddr, token: &Token, node: &str) -> Result<Reply, Unanswered> {
        let node_id = node.to_owned();
        let request = RecoverRequest {
            node_id,
            ..RecoverRequest::default()
        };
        let request = authorized(request, token)?;
        let mut client = MembershipClient::new(self.channel(at, token).await?);
        reply(client.recover(request).await, losses)
    }

    async fn begin_empty(
        &self,
        at: IpAddr,
        token: &Token,
        node: &str,
        shards: &[u32],
    ) -> Result<(), Unanswered> {
        let (node_id, shards) = (node.to_owned(), shards.to_vec());
        let request = authorized(RecoverRequest { node_id, shards }, token)?;
        // The broker waits for the lost one to answer, and then for the end of its lease.
        let channel = self.channel_for(at, token, CALL_TIMEOUT * 4).await?;
        let begun = MembershipClient::new(channel).begin_empty(request).await;
        begun.map(drop).map_err(|status| refused(&status))
    }

    async fn restore(&self, at: IpAddr, token: &Token) -> Result<Reply, Unanswered> {
        let request = authorized(RestoreRequest::default(), token)?;
        let mut client = MembershipClient::new(self.channel(at, token).await?);
        reply(client.restore(request).await, copies)
    }

    async fn decide(
        &self,
        at: IpAddr,
        token: &Token,
        rulings: &[Ruling],
        wait: Duration,
    ) -> Result<BrokerNeeds, Unanswered> {
        let request = DecideRequest {
            decisions: rulings.iter().map(decision).collect(),
            wait: prost_types::Duration::try_from(wait).ok(),
            issuers: Vec::new(),
            knows_declare_and_groups: true,
        };
        let channel = self.channel_for(at, token, CALL_TIMEOUT + wait).await?;
        let mut client = AccessClient::new(channel).max_decoding_message_size(ANSWER_BYTES_MAX);
        let answer = client.decide(authorized(request, token)?).await;
        let answer = answer.map_err(|status| refused(&status))?.into_inner();
        Ok(BrokerNeeds {
            questions: answer.questions.into_iter().map(question).collect(),
            misses_key: answer.misses_key,
        })
    }

    async fn check_accounts(
        &self,
        at: IpAddr,
        token: &Token,
        mut request: v1::CheckAccountsRequest,
        wait: Duration,
    ) -> Result<Vec<v1::AccountId>, Unanswered> {
        request.wait = prost_types::Duration::try_from(wait).ok();
        let channel = self.channel_for(at, token, CALL_TIMEOUT + wait).await?;
        let mut client = AccessClient::new(channel).max_decoding_message_size(ANSWER_BYTES_MAX);
        let answer = client.check_accounts(authorized(request, token)?).await;
        Ok(answer
            .map_err(|status| refused(&status))?
            .into_inner()
            .accounts)
    }

    async fn review_tokens(
        &self,
        at: IpAddr,
        token: &Token,
        mut request: v1::ReviewTokensRequest,
        wait: Duration,
    ) -> Result<v1::ReviewTokensResponse, Unanswered> {
        request.wait = prost_types::Duration::try_from(wait).ok();
        let channel = self.channel_for(at, token, CALL_TIMEOUT + wait).await?;
        let mut client = AccessClient::new(channel).max_decoding_message_size(ANSWER_BYTES_MAX);
        let answer = client.review_tokens(authorized(request, token)?).await;
        Ok(answer.map_err(|status| refused(&status))?.into_inner())
    }

    async fn renew_keys(
        &self,
        at: IpAddr,
        token: &Token,
        issuers: &[Issuer],
    ) -> Result<(), Unanswered> {
        let issuer = |issuer: &Issuer| TokenIssuer {
            issuer: issuer.issuer.clone(),
            keys: issuer.keys.to_string(),
        };
        let request = DecideRequest {
            issuers: issuers.iter().map(issuer).collect(),
            knows_declare_and_groups: true,
            ..DecideRequest::default()
        };
        let mut client = AccessClient::new(self.channel(at, token).await?);
        let renewed = client.decide(authorized(request, token)?).await;
        renewed.map(drop).map_err(|status| refused(&status))
    }

    async fn set_access_keys(
        &self,
        at: IpAddr,
        token: &Token,
        keys: &[SigningKeys],
    ) -> Result<(), Unanswered> {
        let day = |(date, key): &(String, [u8; 32])| v1::DaySigningKey {
            date: date.clone(),
            key: key.to_vec().into(),
        };
        let scram = |verifier: &ScramVerifier| v1::ScramKeys {
            mechanism: verifier.hash.mechanism().to_owned(),
            stored_key: verifier.stored_key.clone().into(),
            server_key: verifier.server_key.clone().into(),
        };
        let key = |key: &SigningKeys| v1::ServiceAccountKey {
            id: key.id.clone(),
            namespace: key.namespace.clone(),
            service_account: key.service_account.clone(),
            days: key.days.iter().map(day).collect(),
            scram: key.scram.iter().map(scram).collect(),
        };
        let keys = keys.iter().map(key).collect();
        let request = authorized(v1::SetAccessKeysRequest { keys }, token)?;
        let mut client = AccessClient::new(self.channel(at, token).await?);
        let set = client.set_access_keys(request).await;
        set.map(drop).map_err(|status| refused(&status))
    }

    async fn trust(&self, at: IpAddr, token: &Token) -> Option<Token> {
        let port = SocketAddr::new(at, self.control_port);
        self.encrypted.trust(port, token).await
    }

    async fn require_encryption(
        &self,
        at: IpAddr,
        token: &Token,
        required: bool,
    ) -> Result<(), Unanswered> {
        let request = authorized(RequireEncryptionRequest { required }, token)?;
        let mut client = CertificatesClient::new(self.channel(at, token).await?);
        let set = client.require_encryption(request).await;
        set.map(drop).map_err(|status| refused(&status))
    }

    async fn certificate(
        &self,
        at: IpAddr,
        token: &Token,
    ) -> Result<BrokerCertificate, Unanswered> {
        let mut client = CertificatesClient::new(self.channel(at, token).await?);
        let request = authorized(DescribeCertificateRequest {}, token)?;
        match client.describe(request).await {
            Ok(answer) => Ok(certificate(answer.into_inner())),
            Err(status) if status.code() == Code::Unimplemented => {
                Ok(BrokerCertificate::Unsupported)
            }
            Err(status) => Err(refused(&status)),
        }
    }

    async fn certify(
        &self,
        at: IpAddr,
        token: &Token,
        certificate: Option<&Certificate>,
        authorities: &[Certificate],
    ) -> Result<(), Unanswered> {
        let der = |certificate: &Certificate| certificate.der().to_vec().into();
        let request = InstallCertificateRequest {
            chain: certificate.into_iter().map(der).collect(),
            authorities: authorities.iter().map(der).collect(),
        };
        let mut client = CertificatesClient::new(self.channel(at, token).await?);
        let installed = client.install(authorized(request, token)?).await;
        self.encrypted.forget(at);
        installed.map(drop).map_err(|status| refused(&status))
    }
}

fn certificate(state: CertificateState) -> BrokerCertificate {
    if state.signing_request.is_empty() {
        return BrokerCertificate::Unsupported;
    }
    BrokerCertificate::Supported {
        request: state.signing_request.into(),
        certificate: Certificate::from_der(&state.certificate),
        trusted: state.authorities.into_iter().map(Into::into).collect(),
        peers: PeerEncryption {
            encrypted: state.encrypted_peers,
            plain: state.plain_peers,
            is_required: state.encryption_required,
        },
    }
}

fn question(asked: AccessQuestion) -> RightQuestion {
    RightQuestion {
        user: asked.user,
        groups: asked.groups,
        verb: asked.verb,
        resource: asked.resource,
        namespace: asked.namespace,
        name: asked.name,
    }
}

fn decision(ruling: &Ruling) -> AccessDecision {
    let asked = ruling.question.clone();
    AccessDecision {
        question: Some(AccessQuestion {
            user: asked.user,
            groups: asked.groups,
            verb: asked.verb,
            resource: asked.resource,
            namespace: asked.namespace,
            name: asked.name,
        }),
        allowed: ruling.is_allowed,
        reason: ruling.reason.clone(),
    }
}

/// Distinguishes a refusal that only another order changes from a call that can be repeated.
fn reply<T>(
    answer: Result<Response<T>, Status>,
    losses: impl Fn(&T) -> String,
) -> Result<Reply, Unanswered> {
    match answer {
        Ok(answer) => Ok(Reply::Accepted(losses(answer.get_ref()))),
        Err(status) => match status.code() {
            Code::InvalidArgument | Code::FailedPrecondition | Code::Unimplemented => {
                Ok(Reply::Refused(status.message().to_owned()))
            }
            _ => Err(refused(&status)),
        },
    }
}

/// Describes the times of the copies from which shards continue.
fn copies(answer: &RestoreResponse) -> String {
    let copies = answer.shards.iter().filter(|it| !it.was_led);
    let times = copies.filter(|it| it.at_ms > 0).map(|it| it.at_ms);
    let time = |millis: Option<u64>| {
        let millis = i64::try_from(millis?).ok()?;
        Timestamp::from_millisecond(millis).ok()
    };
    match time(times.clone().min()).zip(time(times.max())) {
        Some((first, last)) if first == last => {
            format!("the cluster is as it was at {first}; what came later is lost")
        }
        Some((first, last)) => format!(
            "the shards are as they were between {first} and {last}; what came later is lost"
        ),
        None => "the shards go on from their latest copies; what came later is lost".to_owned(),
    }
}

/// Describes what is lost without the replicas of other nodes.
fn losses(answer: &RecoverResponse) -> String {
    if answer.restarts {
        return "the broker starts again, and goes on from its copy; what was acknowledged after \
                the copy is lost"
            .to_owned();
    }
    let shards = answer.shards.iter().map(|it| it.shard.to_string());
    let shards: Vec<String> = shards.collect();
    let nodes = answer.shards.iter().flat_map(|it| &it.lost_node_ids);
    let nodes: BTreeSet<&str> = nodes.map(String::as_str).collect();
    let nodes: Vec<&str> = nodes.into_iter().collect();
    format!(
        "shards {} go on; what only nodes {} had is lost",
        shards.join(", "),
        nodes.join(", ")
    )
}

fn about(node: &str, token: &Token) -> Result<Request<NodeRequest>, Unanswered> {
    let node_id = node.to_owned();
    authorized(NodeRequest { node_id }, token)
}

fn blocker(blocker: v1::Blocker) -> Blocker {
    let words = format!("shard {}: {}", blocker.shard, blocker.message);
    match blocker.reason.as_str() {
        "Leads" => Blocker::Leads(words),
        "NoLeader" => Blocker::NoLeader(blocker.shard, words),
        "OnlyCopy" => Blocker::OnlyCopy(blocker.shard, words),
        _ => Blocker::Other(words),
    }
}

fn view(nodes: Vec<v1::Node>, shards: &[v1::Shard]) -> View {
    let count = |number: usize| u32::try_from(number).unwrap_or(u32::MAX);
    let seats = |node: &str, votes: bool| {
        let members = shards.iter().flat_map(|shard| &shard.members);
        let seats = members.filter(|it| it.node_id == node && it.votes == votes);
        count(seats.count())
    };
    let node = |node: v1::Node| {
        let seen = Node {
            is_drained: node.drained,
            is_cordoned: matches!(
                node.hosting(),
                NodeHosting::Cordoned | NodeHosting::Replaced
            ),
            leads: node.leads,
            votes: seats(&node.node_id, true),
            learns: seats(&node.node_id, false),
            version: node.version,
        };
        (node.node_id, seen)
    };
    let shard = |shard: &v1::Shard| {
        let voters = shard.members.iter().filter(|it| it.votes);
        let copies = voters.clone().filter(|it| it.active);
        let seen = Shard {
            voters: voters.map(|it| it.node_id.clone()).collect(),
            copies: count(copies.count()),
            is_changing: shard.changing,
            has_own_replication: shard.own_replication > 0,
            leader: match shard.leader.as_str() {
                "" => Leader::Nobody,
                node => Leader::Node(node.to_owned()),
            },
        };
        (shard.shard, seen)
    };
    View {
        copying: copies::copying(shards),
        nodes: nodes.into_iter().map(node).collect(),
        shards: shards.iter().map(shard).collect(),
        ..View::default()
    }
}

#[cfg(test)]
mod tests;
