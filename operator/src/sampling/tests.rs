//! Tests that figures get from a fake broker to the status in a fake API server.

use std::net::SocketAddr;
use std::sync::Mutex;

use axum::http::Method;
use millrace_proto::v1::admin_server::{Admin, AdminServer};
use millrace_proto::v1::summary::Stats;
use millrace_proto::v1::{
    BindRequest, BindResponse, DeclareRequest, DeclareResponse, DeleteRequest, DeleteResponse,
    DescribeRequest, DescribeResponse, ListRequest, ListResponse, QueueStats, QuotasRequest,
    QuotasResponse, Summary,
};
use serde_json::{Value, json};
use tokio_stream::wrappers::TcpListenerStream;
use tonic::{Request, Response, Status};

use super::*;
use crate::bells::Listeners;
use crate::fakes::{Api, context, queue};
use crate::figures::Door;
use crate::topology::report::{BrokerContact, BrokerTopology, ObjectOnBroker, Report};

const QUEUES: &str = "/apis/millrace.dev/v1alpha1/namespaces/shop/queues";

/// A broker whose queue `shop/orders` holds this number of messages.
#[derive(Clone, Default)]
struct Holding(Arc<Mutex<u64>>);

#[tonic::async_trait]
impl Admin for Holding {
    async fn list(&self, request: Request<ListRequest>) -> Result<Response<ListResponse>, Status> {
        let token = request.metadata().get("authorization");
        if token.is_none_or(|token| token != "Bearer secret") {
            return Err(Status::unauthenticated("no"));
        }
        let ready = *self.0.lock().unwrap();
        let stats = QueueStats {
            ready,
            oldest: (ready > 0).then(Default::default),
            ..QueueStats::default()
        };
        let verdict = millrace_proto::v1::Verdict {
            kind: millrace_proto::v1::verdict::Kind::NobodyConsumes.into(),
            evidence: format!("{ready} messages wait."),
            ..Default::default()
        };
        let summary = Summary {
            activity: Some(millrace_proto::v1::Activity {
                verdict: Some(verdict),
                ..Default::default()
            }),
            address: "queue/shop/orders".to_owned(),
            orphaned: false,
            stats: Some(Stats::Queue(stats)),
            ..Summary::default()
        };
        Ok(Response::new(ListResponse {
            filtered: false,
            items: vec![summary],
            next_page_token: String::new(),
        }))
    }

    async fn describe(
        &self,
        _: Request<DescribeRequest>,
    ) -> Result<Response<DescribeResponse>, Status> {
        Err(Status::unimplemented("not faked"))
    }

    async fn route(
        &self,
        _: Request<millrace_proto::v1::RouteRequest>,
    ) -> Result<Response<millrace_proto::v1::RouteResponse>, Status> {
        Err(Status::unimplemented("not faked"))
    }

    async fn quotas(&self, _: Request<QuotasRequest>) -> Result<Response<QuotasResponse>, Status> {
        Err(Status::unimplemented("not faked"))
    }

    async fn list_connections(
        &self,
        _: Request<millrace_proto::v1::ListConnectionsRequest>,
    ) -> Result<Response<millrace_proto::v1::ListConnectionsResponse>, Status> {
        Err(Status::unimplemented("not faked"))
    }

    async fn close_connection(
        &self,
        _: Request<millrace_proto::v1::CloseConnectionRequest>,
    ) -> Result<Response<millrace_proto::v1::CloseConnectionResponse>, Status> {
        Err(Status::unimplemented("not faked"))
    }

    async fn declare(
        &self,
        _: Request<DeclareRequest>,
    ) -> Result<Response<DeclareResponse>, Status> {
        Err(Status::unimplemented("not faked"))
    }

    async fn delete(&self, _: Request<DeleteRequest>) -> Result<Response<DeleteResponse>, Status> {
        Err(Status::unimplemented("not faked"))
    }

    async fn change_topic(
        &self,
        _: Request<millrace_proto::v1::ChangeTopicRequest>,
    ) -> Result<Response<millrace_proto::v1::ChangeTopicResponse>, Status> {
        Err(Status::unimplemented("not faked"))
    }

    async fn trim(
        &self,
        _: Request<millrace_proto::v1::TrimRequest>,
    ) -> Result<Response<millrace_proto::v1::TrimResponse>, Status> {
        Err(Status::unimplemented("not faked"))
    }

    async fn bind(&self, _: Request<BindRequest>) -> Result<Response<BindResponse>, Status> {
        Err(Status::unimplemented("not faked"))
    }
}

async fn serve(broker: &Holding) -> Door {
    let any_port = SocketAddr::from(([127, 0, 0, 1], 0));
    let listener = tokio::net::TcpListener::bind(any_port).await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let server = tonic::transport::Server::builder().add_service(AdminServer::new(broker.clone()));
    tokio::spawn(server.serve_with_incoming(TcpListenerStream::new(listener)));
    let token = crate::token::Token::from_secret(b"secret").unwrap();
    Door { url, token }
}

async fn look(ctx: &Arc<Context>) -> Action {
    let key = ClusterKey::new("shop", "main");
    let cluster = ctx.stores.clusters.get(&key.object_ref()).unwrap();
    reconcile(cluster, Arc::clone(ctx)).await.unwrap()
}

/// Reconciles the queue that was woken.
async fn write(ctx: &Arc<Context>, listeners: &mut Listeners) {
    let rung = listeners.queues.recv().await.unwrap();
    let queue = ctx.stores.queues.get(&rung).unwrap();
    let result = crate::resource::reconcile(queue, Arc::clone(ctx)).await;
    result.unwrap();
}

fn backlogs(api: &Api) -> Vec<Value> {
    let patches = api.asked(&Method::PATCH).into_iter();
    let ours = patches.filter(|asked| asked.path == format!("{QUEUES}/orders/status"));
    ours.map(|asked| asked.body["status"]["backlog"].clone())
        .collect()
}

#[tokio::test]
async fn a_backlog_reaches_status_and_is_asked_for_no_sooner_than_agreed() {
    let (api, broker) = (Api::default(), Holding::default());
    *broker.0.lock().unwrap() = 1234;
    let (ctx, mut listeners) = context(&api, 1, &[queue("orders")]);
    let answered = Report {
        broker: BrokerContact::Answered(BrokerTopology::default()),
        ..Report::unavailable(crate::reasons::BROKER_UNAVAILABLE, "")
    };
    let main = ClusterKey::new("shop", "main");
    ctx.reports.put(main, Arc::new(answered));
    let ctx = Arc::new(ctx);
    let key = ClusterKey::new("shop", "main");

    assert_eq!(look(&ctx).await, Action::await_change());
    assert!(ctx.samples.open(&key, serve(&broker).await));
    assert_eq!(look(&ctx).await, Action::requeue(EVERY));
    write(&ctx, &mut listeners).await;

    let written = backlogs(&api);
    assert_eq!(written.len(), 1);
    assert_eq!(written[0]["ready"], "1.2k");
    assert_eq!(written[0]["oldest"], "720h");
    let verdict = &api.asked(&Method::PATCH)[0].body["status"]["verdict"];
    assert_eq!(verdict["name"], "NobodyConsumes");
    assert_eq!(verdict["severity"], "Bad");
    assert_eq!(verdict["evidence"], "1234 messages wait.");
    let events = api.asked(&Method::POST).into_iter();
    let reasons: Vec<Value> = events.map(|it| it.body["reason"].clone()).collect();
    assert_eq!(reasons, ["NobodyConsumes"]);
    *broker.0.lock().unwrap() = 0;
    assert_ne!(look(&ctx).await, Action::requeue(EVERY));
    let sample = ctx.samples.of(&key, "queue/shop/orders").unwrap();
    assert_eq!(sample.findings.figures.is_drained(), Some(false));
}

#[tokio::test]
async fn a_broker_that_does_not_tell_changes_nothing() {
    let api = Api::default();
    let (ctx, _listeners) = context(&api, 1, &[queue("orders")]);
    let ctx = Arc::new(ctx);
    let key = ClusterKey::new("shop", "main");
    let door = serve(&Holding::default()).await;
    let token = crate::token::Token::from_secret(b"another").unwrap();
    ctx.samples.open(&key, Door { token, ..door });

    assert_eq!(look(&ctx).await, Action::requeue(EVERY));

    assert_eq!(ctx.samples.of(&key, "queue/shop/orders"), None);
}

#[tokio::test]
async fn queues_with_one_name_in_several_clusters_are_each_compared_with_their_own_status() {
    let twins = [
        ("shop", "main", Value::Null),
        ("shop", "green", json!({ "name": "green" })),
        ("ops", "main", json!({ "name": "main", "namespace": "ops" })),
    ];
    let queues = twins.iter().map(|(namespace, name, cluster_ref)| {
        let mut twin = queue(&format!("orders-{namespace}-{name}"));
        twin["spec"] = json!({ "name": "orders", "clusterRef": cluster_ref });
        twin["status"] = json!({
            "cluster": name, "verdict": { "evidence": format!("of {namespace}/{name}") },
        });
        twin
    });
    let (ctx, _listeners) = context(&Api::default(), 1, &queues.collect::<Vec<_>>());

    for (namespace, name, _) in twins {
        let shown = shown(&ctx, &ClusterKey::new(namespace, name));
        let evidence = &shown["queue/shop/orders"].verdict.evidence;
        assert_eq!(evidence, &Some(format!("of {namespace}/{name}")));
    }
}

#[tokio::test]
async fn a_queue_that_no_cluster_has_taken_does_not_stand_in_for_one_of_the_same_name() {
    // Many, because the cache has no fixed order.
    let mut queues: Vec<Value> = (0..200).map(|n| queue(&format!("orders-{n}"))).collect();
    for twin in &mut queues {
        twin["spec"] = json!({ "name": "orders" });
    }
    queues[0]["spec"]["clusterRef"] = json!({ "name": "main" });
    queues[0]["status"] = json!({ "cluster": "main", "verdict": { "evidence": "its own" } });
    let (ctx, _listeners) = context(&Api::default(), 1, &queues);
    let held = ObjectOnBroker {
        uid: "uid-orders-0".to_owned(),
        generation: 1,
        applied: true,
        orphaned: false,
        expires_at: None,
        problems: Vec::new(),
        adopted: false,
    };
    let report = Report {
        broker: BrokerContact::Answered(BrokerTopology {
            objects: [("queue/shop/orders".to_owned(), held)].into(),
            ..BrokerTopology::default()
        }),
        ..Report::unavailable("", String::new())
    };
    let key = ClusterKey::new("shop", "main");
    ctx.reports.put(key.clone(), Arc::new(report));

    let shown = shown(&ctx, &key);

    let evidence = &shown["queue/shop/orders"].verdict.evidence;
    assert_eq!(evidence.as_deref(), Some("its own"));
}
