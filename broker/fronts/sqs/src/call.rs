//! One request: from its bytes to the encoded answer.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hyper::body::Incoming;
use hyper::header::{HOST, USER_AGENT};
use hyper::http::request;
use hyper::{Method, Request, Response};
use millrace_cluster::{Caller, Peek, QueueDeclaration, RetryPolicy, draining};
use millrace_front::{Link, Unread};
use millrace_proto::v1::{Message, QueueSpec};
use millrace_types::{Address, ErrorCode, Offset, Refusal};
use prost::Message as _;

use crate::actions;
use crate::body::Outgoing;
use crate::client::Client;
use crate::coder::Protocol;
use crate::fault::{Fault, Shape};
use crate::login;
use crate::names::{QueueName, encode, is_fifo, name_of};
use crate::request::Body;
use crate::server::{Front, Origin};
use crate::signature::{Payload, Presigned, Signature};

/// How long a request waits for the leader of its queue. SDKs try only three times, which may all
/// be before the end of an election. Together with the longest poll, this is less than the 30 s
/// after which the SDK for Java gives up.
///
/// A call that a lost leader may have applied is repeated, as an SDK would do.
const LEADER_WAIT: RetryPolicy = RetryPolicy::up_to(Duration::from_secs(8)).at_least_once();
/// Region of clients whose requests name none.
const REGION: &str = "us-east-1";
/// Marks of Spring Cloud AWS in `User-Agent`. A client that the application has built for it only
/// says that it is asynchronous.
const SPRING_AGENTS: [&str; 3] = ["spring-cloud-aws", "io#async", "io/async"];

/// One request: its client, and the names that queues have for this client.
#[derive(Debug)]
pub(crate) struct Call {
    pub(crate) front: Front,
    pub(crate) caller: Caller,
    pub(crate) link: Link,
    /// Answers that the client has not read.
    pub(crate) unread: Arc<Unread>,
    /// Namespace of queues that are named without one.
    pub(crate) namespace: String,
    /// Beginning of queue URLs, by which the client reaches this cluster.
    pub(crate) base: String,
    pub(crate) region: String,
    /// True for Terraform's provider, which refuses a topic's ARN without an account id.
    pub(crate) wants_account_id: bool,
    /// True if the client may be Spring Cloud AWS, which refuses message ids that are no UUIDs.
    pub(crate) wants_uuids: bool,
    /// The header `X-Amzn-Trace-Id`, which tracing libraries set.
    pub(crate) trace: Option<String>,
    /// The header `amz-sdk-invocation-id`, which SDKs keep for all tries of a request.
    pub(crate) invocation: Option<String>,
}

/// Answers one request.
pub(crate) async fn answer(
    front: Front,
    origin: Origin,
    request: Request<Incoming>,
) -> Response<Outgoing> {
    let _running = front.cluster.tasks().call();
    let id = request_id();
    let (head, body) = request.into_parts();
    let mut protocol = Protocol::of(&head);
    let link = origin.0.clone();
    if link.count_request()
        && let Some(agent) = head.headers.get(USER_AGENT)
    {
        link.name_client(agent.as_bytes());
    }
    let result = run(front, origin, &mut protocol, (head, body)).await;
    link.consumed_all();
    match result {
        Ok((action, answer)) => {
            let mut response = protocol.answer(&action, &answer.content, &id);
            response.body_mut().guard(answer.handover, answer.memory);
            response
        }
        Err(fault) => {
            link.count_refusals(fault.reason, 1);
            protocol.fault(&fault, &id)
        }
    }
}

async fn run(
    front: Front,
    origin: Origin,
    protocol: &mut Protocol,
    (head, body): (request::Parts, Incoming),
) -> Result<(String, actions::Answer), Fault> {
    if head.method != Method::POST && *protocol != Protocol::Query {
        let text = "This port speaks the protocol of Amazon SQS, which sends POST requests, or GET \
                    requests with parameters.";
        return Err(Fault::new(Shape::InvalidAction, text));
    }
    let mut request = Body::read(&origin.0, &head, body).await?;
    let body = request.bytes.clone();
    if *protocol == Protocol::Query && login::is_login(&body) {
        let input = protocol.read(&head.headers, "/", body)?;
        let action = input.action.clone();
        let answer = login::answer(&front, &origin, input.read()?).await?;
        return Ok((action, answer.into()));
    }
    let call = Call::new(front, origin, &head, request.payload()).await?;
    request.count(&call.link).await?;
    let body = match head.uri.query().filter(|_| head.method == Method::GET) {
        Some(query) => Bytes::copy_from_slice(query.as_bytes()),
        None => body,
    };
    *protocol = protocol.of_service(&body);
    let input = protocol.read(&head.headers, head.uri.path(), body)?;
    let action = input.action.clone();
    // A poll that comes too late ends as one that was waiting: without messages.
    if call.front.cluster.tasks().stop().is_draining() && action != "ReceiveMessage" {
        return Err(draining().into());
    }
    if *protocol == Protocol::Sns {
        return Ok((
            action,
            Box::pin(crate::sns::run(&call, input)).await?.into(),
        ));
    }
    Ok((action, actions::run(&call, input).await?))
}

impl Call {
    /// Identifies the client of a request, and determines its namespace.
    async fn new(
        front: Front,
        origin: Origin,
        head: &request::Parts,
        body: Payload<'_>,
    ) -> Result<Self, Fault> {
        let presigned = Presigned::of(&head.uri);
        let signature = Signature::of(&head.headers).or_else(|| presigned.as_ref()?.signature());
        let client = Client::of(&front, &origin, (head, body), signature.as_ref());
        let Client { caller, namespace } = client.await?;
        let header = |name: &str| head.headers.get(name)?.to_str().ok().map(str::to_owned);
        let host = header("x-forwarded-host").or_else(|| header(HOST.as_str()));
        let scheme = header("x-forwarded-proto").unwrap_or_else(|| origin.scheme().to_owned());
        let agent = header(USER_AGENT.as_str()).unwrap_or_default();
        let unread = origin.0.unread().cloned();
        Ok(Self {
            unread: unread.expect("the listener is one for clients"),
            link: origin.0,
            namespace: namespace.unwrap_or_else(|| front.settings.namespace.clone()),
            base: format!("{scheme}://{}", host.unwrap_or_else(|| "localhost".into())),
            region: signature.map_or(REGION, |it| it.region).to_owned(),
            wants_account_id: agent.contains("terraform-provider-aws"),
            wants_uuids: agent.contains("aws-sdk-java")
                && SPRING_AGENTS.iter().any(|it| agent.contains(it)),
            trace: header("x-amzn-trace-id"),
            invocation: header("amz-sdk-invocation-id"),
            front,
            caller: caller.awaiting_leader(LEADER_WAIT),
        })
    }

    /// The queue with a URL.
    ///
    /// # Errors
    /// `QueueDoesNotExist`, `MissingParameter`.
    pub(crate) async fn queue(&self, url: Option<&str>) -> Result<QueueDeclaration, Fault> {
        let url = url.ok_or_else(|| Fault::missing("QueueUrl"))?;
        self.find(&QueueName::of_url(url, &self.namespace)?).await
    }

    /// The queue with a name.
    ///
    /// # Errors
    /// `QueueDoesNotExist`.
    pub(crate) async fn find(&self, name: &QueueName) -> Result<QueueDeclaration, Fault> {
        let is_meant = |queue: &QueueDeclaration| name_of(queue) == name.name;
        let cluster = &self.front.cluster;
        let candidates = name.candidates();
        let found = cluster.declaration(&self.caller, &candidates, &is_meant);
        Ok(found.await?)
    }

    /// ARN of a queue that is named by something that the client may see. As in Amazon SQS, the
    /// queue need not exist, and the client needs no right to it.
    pub(crate) fn arn_of(&self, address: &Address) -> String {
        let known = self.front.cluster.referenced(address);
        self.arn(&known.unwrap_or_else(|| QueueDeclaration {
            address: address.clone(),
            by_client: false,
            spec: QueueSpec::default(),
        }))
    }

    /// Whether such a queue is a FIFO queue.
    pub(crate) fn is_fifo(&self, address: &Address) -> bool {
        let known = self.front.cluster.referenced(address);
        known.as_ref().is_some_and(is_fifo)
    }

    /// The message at an offset; `None` if it is settled.
    ///
    /// # Errors
    /// If the queue cannot be asked, or the client may not browse it.
    pub(crate) async fn message_at(
        &self,
        address: &Address,
        offset: Offset,
    ) -> Result<Option<Message>, Refusal> {
        let peek = Peek {
            address: address.clone(),
            from: offset,
            messages_max: 1,
            bytes_max: 1,
        };
        let peeked = self.front.cluster.peek(&self.caller, peek).await?;
        let first = peeked.messages.into_iter().find(|it| it.offset == offset);
        Ok(first.map(|first| Message::decode(first.message).unwrap_or_default()))
    }

    /// URL of a queue, as the client reaches it.
    pub(crate) fn url(&self, queue: &QueueDeclaration) -> String {
        let namespace = queue.address.namespace();
        format!("{}/{namespace}/{}", self.base, encode(&name_of(queue)))
    }

    /// ARN of a queue, in the client's region.
    pub(crate) fn arn(&self, queue: &QueueDeclaration) -> String {
        let (region, namespace) = (&self.region, queue.address.namespace());
        format!("arn:aws:sqs:{region}:{namespace}:{}", name_of(queue))
    }
}

/// A random id in the form of a UUID, for requests and messages.
pub(crate) fn random_id() -> Result<String, Refusal> {
    let mut bytes = [0_u8; 16];
    getrandom::fill(&mut bytes).map_err(|error| {
        let text = format!("the system gives no random numbers: {error}");
        Refusal::new(ErrorCode::Internal, text)
    })?;
    // Version 4, variant 1 (RFC 9562 §5.4).
    bytes[6] = (bytes[6] & 0x0f) | 0x40;
    bytes[8] = (bytes[8] & 0x3f) | 0x80;
    let hex = crate::digest::hex(&bytes);
    let parts = [
        &hex[..8],
        &hex[8..12],
        &hex[12..16],
        &hex[16..20],
        &hex[20..],
    ];
    Ok(parts.join("-"))
}

/// An id for logs of clients. Nothing depends on it.
fn request_id() -> String {
    random_id().unwrap_or_default()
}
