//! The `Live` service: watches of an exchange, and the last values of its subjects.

mod watch;

use millrace_cluster::argument::{self, Bounded, invalid};
use millrace_cluster::{Kind, LastValues, LiveOptions};
use millrace_proto::v1;
use millrace_proto::v1::live_server::Live;
use millrace_types::{Refusal, SUBJECT_BYTES_MAX};
use prost::Message as _;
use tokio::time::Instant;
use tonic::{Request, Response, Status};

use super::consumer::Client;
use super::outbox::{Replies, outbox};
use super::serve::serve;
use super::{Front, caller};
use crate::convert::live::{self, Source};
use crate::status::status;
use crate::traffic::holding;
use watch::WatchStream;

const PAGE_SIZE: Bounded = Bounded {
    field: "page_size",
    default: 100,
    max: 1000,
};
/// A reply takes no further message once it has this size. gRPC's clients take 4 MiB by default.
const REPLY_BYTES_MAX: u64 = 1 << 20;
/// A page token is this text and the last subject of the page before.
const TOKEN_PREFIX: &str = "after:";

/// Implements `Live`.
#[derive(Clone, Debug)]
pub(super) struct LiveService(pub(super) Front);

serve! {
    impl Live for LiveService {
        type WatchStream = Replies<v1::WatchReply>;
        fn watch(v1::WatchRequest) -> Replies<v1::WatchReply>;
        fn list_last_values(v1::ListLastValuesRequest) -> v1::ListLastValuesResponse;
        fn publish_last_value(v1::PublishLastValueRequest) -> v1::PublishLastValueResponse;
    }
}

impl LiveService {
    async fn watch(
        &self,
        request: Request<v1::WatchRequest>,
    ) -> Result<Response<Replies<v1::WatchReply>>, Status> {
        self.0.admit()?;
        let (client, cluster) = (self.0.client(&request), &self.0.cluster);
        let stream = WatchStream::open(cluster, client, request.get_ref()).await;
        let stream = stream.map_err(status)?;
        let (outbox, replies) = outbox();
        cluster.tasks().spawn(Kind::Stream, "watch", async move {
            stream.run(outbox).await;
            Ok::<(), Refusal>(())
        });
        Ok(Response::new(replies))
    }

    async fn list_last_values(
        &self,
        request: Request<v1::ListLastValuesRequest>,
    ) -> Result<Response<v1::ListLastValuesResponse>, Status> {
        self.0.admit()?;
        let client = self.0.client(&request);
        let listed = self.list(&client, request.get_ref()).await;
        listed.map_err(status)
    }

    async fn publish_last_value(
        &self,
        request: Request<v1::PublishLastValueRequest>,
    ) -> Result<Response<v1::PublishLastValueResponse>, Status> {
        self.0.admit()?;
        let routed = self.publish(request).await.map_err(status)?;
        Ok(Response::new(v1::PublishLastValueResponse { routed }))
    }
}

impl LiveService {
    async fn list(
        &self,
        client: &Client,
        request: &v1::ListLastValuesRequest,
    ) -> Result<Response<v1::ListLastValuesResponse>, Refusal> {
        let exchange = argument::address(&request.exchange)?;
        let filter = live::optional_filter(&request.pattern)?;
        let count_max = PAGE_SIZE.check(request.page_size)? as usize;
        let after = subject_in(&request.page_token)?;
        let cluster = &self.0.cluster;
        let mut values = cluster
            .last_values(&client.caller, &exchange, filter)
            .await?;
        if let Some(subject) = after {
            values = values.after(subject);
        }
        let room = client.unread.take(REPLY_BYTES_MAX).await?;
        let page = page(values, count_max, room.bytes()).await?;
        client.count_delivered(page.values.len());
        Ok(holding(room.fit(page.encoded_len() as u64), page))
    }

    async fn publish(
        &self,
        request: Request<v1::PublishLastValueRequest>,
    ) -> Result<bool, Refusal> {
        let (caller, request) = (caller(&request), request.into_inner());
        let exchange = argument::address(&request.exchange)?;
        let options = LiveOptions {
            qos: live::qos(request.qos)?,
            retain: true,
            sender: None,
        };
        let message = (request.message).ok_or_else(|| invalid("message", "is missing"))?;
        if message.subject.is_empty() {
            return Err(invalid("message.subject", "is empty"));
        }
        let began = Instant::now();
        let mut publisher = self.0.cluster.live_publisher(&caller, &exchange).await;
        let routed = publisher.send(message, options).await.await?;
        self.0.meter.published(1, began);
        Ok(routed)
    }
}

/// Reads values until the page is full. It has a token only if a further value exists.
async fn page(
    mut values: LastValues,
    count_max: usize,
    bytes_max: u64,
) -> Result<v1::ListLastValuesResponse, Refusal> {
    let mut page = v1::ListLastValuesResponse::default();
    let mut bytes = 0;
    while let Some(found) = values.next_page().await? {
        for value in found {
            bytes += value.size() as u64;
            let last = page.values.last().and_then(|it| it.message.as_ref());
            if let Some(last) = last.filter(|_| page.values.len() >= count_max || bytes > bytes_max)
            {
                page.next_page_token = format!("{TOKEN_PREFIX}{}", last.subject);
                return Ok(page);
            }
            page.values.push(live::watched(&value, Source::LastValues)?);
        }
    }
    Ok(page)
}

fn subject_in(token: &str) -> Result<Option<&str>, Refusal> {
    match token.strip_prefix(TOKEN_PREFIX) {
        Some(subject) if subject.len() <= SUBJECT_BYTES_MAX => Ok(Some(subject)),
        None if token.is_empty() => Ok(None),
        _ => Err(invalid("page_token", "is not from an earlier page")),
    }
}
