//! Tests of the gRPC client against a minimal broker.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use millrace_crds::FounderStatus;
use millrace_proto::membership::v1::membership_server::{Membership, MembershipServer};
use millrace_proto::membership::v1::{
    BootstrapResponse, CopiesRequest, CopiesResponse, Disk, IdentifyResponse, RecoveredShard,
    RegisterRequest, RegisterResponse, RestoredShard, VouchRequest, VouchResponse,
};
use tokio_stream::wrappers::TcpListenerStream;
use tonic::transport::Server;

use super::*;
use crate::cluster::certificates::Authority;

const LOCALHOST: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);
const NODE: u64 = 0x0123_4567_89ab_cdef;
const NODE_TEXT: &str = "0123456789abcdef";

/// A broker that can be founded once. Its control token is `secret`.
#[derive(Clone, Default)]
struct Fake {
    founding: Arc<Mutex<Option<Founding>>>,
}

impl Fake {
    async fn serve(&self) -> Wire {
        let any_port = SocketAddr::from((LOCALHOST, 0));
        let listener = tokio::net::TcpListener::bind(any_port).await.unwrap();
        let control_port = listener.local_addr().unwrap().port();
        let server = Server::builder().add_service(MembershipServer::new(self.clone()));
        tokio::spawn(server.serve_with_incoming(TcpListenerStream::new(listener)));
        Wire::new(control_port)
    }

    fn admit<T>(&self, request: &Request<T>) -> Result<(), Status> {
        match request.metadata().get("authorization") {
            Some(bearer) if bearer == "Bearer secret" => Ok(()),
            _ => Err(Status::unauthenticated("no")),
        }
    }
}

#[tonic::async_trait]
impl Membership for Fake {
    async fn identify(
        &self,
        request: Request<IdentifyRequest>,
    ) -> Result<Response<IdentifyResponse>, Status> {
        self.admit(&request)?;
        let founding = self.founding.lock().unwrap().clone();
        let state = match &founding {
            None => State::Joining,
            Some(_) => State::Member,
        };
        Ok(Response::new(IdentifyResponse {
            node_id: NODE,
            state: state.into(),
            disk: founding.as_ref().map(|_| Disk {
                free_bytes: 5,
                reserve_bytes: 6,
            }),
            cluster_id: founding.map_or_else(String::new, |founding| founding.cluster_id),
            outdated_shards: vec![0, 3],
            ..IdentifyResponse::default()
        }))
    }

    async fn bootstrap(
        &self,
        request: Request<BootstrapRequest>,
    ) -> Result<Response<BootstrapResponse>, Status> {
        self.admit(&request)?;
        let founding = request.into_inner().founding;
        let mut recorded = self.founding.lock().unwrap();
        if recorded.is_some() && *recorded != founding {
            return Err(Status::failed_precondition("founded otherwise"));
        }
        recorded.clone_from(&founding);
        Ok(Response::new(BootstrapResponse {
            node_id: NODE,
            founding,
        }))
    }

    async fn register(
        &self,
        _: Request<RegisterRequest>,
    ) -> Result<Response<RegisterResponse>, Status> {
        Err(Status::unimplemented("not here"))
    }

    async fn vouch(&self, _: Request<VouchRequest>) -> Result<Response<VouchResponse>, Status> {
        Err(Status::unimplemented("not here"))
    }

    async fn recover(
        &self,
        request: Request<RecoverRequest>,
    ) -> Result<Response<RecoverResponse>, Status> {
        self.admit(&request)?;
        if request.into_inner().node_id != NODE_TEXT {
            return Err(Status::invalid_argument("this is another node"));
        }
        if self.founding.lock().unwrap().is_none() {
            return Err(Status::unavailable("it does not run yet"));
        }
        let shard = |shard| RecoveredShard {
            shard,
            last_index: 9,
            lost_node_ids: vec!["b".to_owned(), "c".to_owned()],
        };
        Ok(Response::new(RecoverResponse {
            shards: vec![shard(0), shard(2)],
            restarts: false,
        }))
    }

    async fn begin_empty(
        &self,
        _: Request<RecoverRequest>,
    ) -> Result<Response<RecoverResponse>, Status> {
        Err(Status::unimplemented("not here"))
    }

    async fn copies(&self, _: Request<CopiesRequest>) -> Result<Response<CopiesResponse>, Status> {
        Err(Status::unimplemented("not here"))
    }

    async fn restore(
        &self,
        request: Request<RestoreRequest>,
    ) -> Result<Response<RestoreResponse>, Status> {
        self.admit(&request)?;
        let shard = |shard, at_ms, was_led| RestoredShard {
            shard,
            at_ms,
            was_led,
            ..RestoredShard::default()
        };
        let shards = vec![
            shard(0, 9_000, false),
            shard(1, 2_000, false),
            shard(2, 1, true),
        ];
        Ok(Response::new(RestoreResponse { shards }))
    }
}

fn token(text: &str) -> Token {
    Token::from_secret(text.as_bytes()).unwrap()
}

fn founding() -> FoundingStatus {
    FoundingStatus {
        shards: 4,
        replication: 3,
        founders: vec![FounderStatus {
            node_id: NODE_TEXT.to_owned(),
            address: "orders-0.orders-nodes.shop.svc:7073".to_owned(),
        }],
        done: false,
    }
}

#[tokio::test]
async fn an_empty_broker_is_founded_once_and_says_so() {
    let fake = Fake::default();
    let wire = fake.serve().await;
    let (token, id) = (token("secret"), ClusterId::parse("ours").unwrap());
    let node_id = NODE_TEXT.to_owned();

    let before = wire.identify(LOCALHOST, &token).await;
    assert_eq!(
        before,
        Ok(Said::Empty {
            node_id: node_id.clone()
        })
    );

    for _ in 0..2 {
        let told = wire.bootstrap(LOCALHOST, &token, &id, &founding()).await;
        assert_eq!(told, Ok(()));
    }
    let cluster_id = "ours".to_owned();
    let after = wire.identify(LOCALHOST, &token).await;
    assert_eq!(
        after,
        Ok(Said::Member {
            node_id,
            cluster_id,
            room: Some(Room {
                free: 5,
                reserve: 6
            }),
            outdated: vec![0, 3],
            applied: Default::default(),
        })
    );
    let recorded = fake.founding.lock().unwrap().clone().unwrap();
    assert_eq!(recorded.founders[0].node_id, NODE);
    assert_eq!((recorded.shards, recorded.replication), (4, 3));

    let otherwise = FoundingStatus {
        replication: 1,
        ..founding()
    };
    let refused = wire.bootstrap(LOCALHOST, &token, &id, &otherwise).await;
    assert_eq!(refused, Err(Unanswered("founded otherwise".to_owned())));
}

#[tokio::test]
async fn a_broker_that_refuses_or_is_not_there_is_no_empty_one() {
    let wire = Fake::default().serve().await;

    let refused = wire.identify(LOCALHOST, &token("wrong")).await;
    assert_eq!(refused, Err(Unanswered("no".to_owned())));

    let elsewhere = IpAddr::from([127, 0, 0, 2]);
    let absent = wire.identify(elsewhere, &token("secret")).await;
    assert!(absent.is_err());
}

#[test]
fn a_node_is_called_here_as_brokers_call_it() {
    assert_eq!(text(NODE), NODE_TEXT);
    for node_id in [1, u64::MAX, NODE] {
        assert_eq!(number(&text(node_id)), Ok(node_id));
    }
    assert!(number("orders-0").is_err());
}

#[tokio::test]
async fn an_order_to_recover_is_accepted_or_refused_for_good_or_has_to_be_repeated() {
    let fake = Fake::default();
    let wire = fake.serve().await;
    let token = token("secret");

    let early = wire.recover(LOCALHOST, &token, NODE_TEXT).await;
    assert_eq!(early, Err(Unanswered("it does not run yet".to_owned())));

    let id = ClusterId::parse("ours").unwrap();
    let founded = wire.bootstrap(LOCALHOST, &token, &id, &founding()).await;
    founded.unwrap();
    let other = wire.recover(LOCALHOST, &token, "000000000000000a").await;
    let refused = Reply::Refused("this is another node".to_owned());
    assert_eq!(other, Ok(refused));

    let accepted = wire.recover(LOCALHOST, &token, NODE_TEXT).await;
    let lost = "shards 0, 2 go on; what only nodes b, c had is lost";
    assert_eq!(accepted, Ok(Reply::Accepted(lost.to_owned())));
}

#[tokio::test]
async fn a_restore_says_from_which_moments_the_shards_are() {
    let wire = Fake::default().serve().await;

    let restored = wire.restore(LOCALHOST, &token("secret")).await;

    let words = "the shards are as they were between 1970-01-01T00:00:02Z and \
                 1970-01-01T00:00:09Z; what came later is lost";
    assert_eq!(restored, Ok(Reply::Accepted(words.to_owned())));
}

/// The token of a cluster that has an authority.
fn trusting_token() -> Token {
    let authority = Authority::new(Timestamp::now()).unwrap();
    token("secret").trusting(authority.certificate.pem())
}

#[tokio::test]
async fn a_silent_broker_gets_no_plain_call_and_is_given_up() {
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind(SocketAddr::from((LOCALHOST, 0))).unwrap();
    let wire = Wire::new(socket.local_addr().unwrap().port());
    let token = trusting_token();
    assert!(wire.trust(LOCALHOST, &token).await.is_some());

    // The kernel accepts connections, as it does for a frozen process.
    let _listener = socket.listen(16).unwrap();
    let said = timeout(CALL_TIMEOUT * 6, wire.identify(LOCALHOST, &token)).await;
    let late = Unanswered("no TLS handshake in time".to_owned());
    assert_eq!(said.unwrap(), Err(late));
}

#[tokio::test]
async fn a_broker_without_a_certificate_is_called_without_tls() {
    let wire = Fake::default().serve().await;
    let said = wire.identify(LOCALHOST, &trusting_token()).await;
    assert!(said.is_ok(), "{said:?}");
}

#[tokio::test]
async fn a_port_without_tls_gets_the_token_only_if_it_may_be_an_old_broker() {
    let wire = Fake::default().serve().await;
    let mut token = Token::from_random([1; Token::BYTES]);
    let has_seen_it = Err(Unanswered("no".to_owned()));
    assert_eq!(wire.identify(LOCALHOST, &token).await, has_seen_it);

    token.requires_tls = true;
    assert_ne!(wire.identify(LOCALHOST, &token).await, has_seen_it);
}
