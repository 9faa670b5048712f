//! The service `Links` of the control port. It checks the form of what it is given; the cluster API
//! decides.

use axum::http::Uri;
use millrace_cluster::Cluster;
use millrace_grpc::status;
use millrace_kafka_client::KafkaUrl;
use millrace_proto::v1;
use millrace_proto::v1::links_server::Links;
use millrace_types::{Address, ErrorCode, Refusal};
use tokio::task::spawn_blocking;
use tonic::{Request, Response, Status};

use crate::config::Config;
use crate::link_dialer::LinkDialer;

const NAME_BYTES_MAX: usize = 63;
const URL_BYTES_MAX: usize = 255;
/// Upper bound for the patterns of one kind.
const PATTERNS_MAX: usize = 64;
/// The longest namespace and name, with their separator.
const PATTERN_BYTES_MAX: usize = 320;

type LinkReply<T> = Result<Response<T>, Status>;

/// Implements `Links`.
#[derive(Debug)]
pub(crate) struct LinksService {
    cluster: Cluster,
    dialer: LinkDialer,
}

impl LinksService {
    pub(crate) fn new(cluster: &Cluster, config: &Config) -> Self {
        Self {
            cluster: cluster.clone(),
            dialer: LinkDialer::new(config),
        }
    }
}

millrace_grpc::serve! {
    impl Links for LinksService {
        fn create(v1::CreateLinkRequest) -> v1::LinkStatus;
        fn status(v1::LinkStatusRequest) -> v1::LinkStatusResponse;
        fn delete(v1::DeleteLinkRequest) -> v1::DeleteLinkResponse;
        fn promote(v1::PromoteLinkRequest) -> v1::LinkStatus;
        fn discard(v1::DiscardLinkRequest) -> v1::LinkStatus;
        fn read_held(v1::ReadHeldRequest) -> v1::ReadHeldResponse;
        fn restore(v1::RestoreCopyRequest) -> v1::RestoreCopyResponse;
        fn reclaim(v1::ReclaimRequest) -> v1::ReclaimResponse;
        fn set_credentials(v1::LinkCredentials) -> v1::SetLinkCredentialsResponse;
    }
}

impl LinksService {
    async fn create(&self, request: Request<v1::CreateLinkRequest>) -> LinkReply<v1::LinkStatus> {
        let mut request = request.into_inner();
        let spec = request.spec.get_or_insert_default();
        check_name(&spec.name)?;
        check_patterns(spec)?;
        match v1::LinkSpec::is_kafka_source(&spec.source) {
            true => check_kafka(spec, request.options.unwrap_or_default())?,
            false => check_source(&spec.source)?,
        }
        reply(self.cluster.create_link(request).await)
    }

    async fn status(
        &self,
        request: Request<v1::LinkStatusRequest>,
    ) -> LinkReply<v1::LinkStatusResponse> {
        let (name, dialer) = (request.into_inner().name, self.dialer.clone());
        if !name.is_empty() {
            check_name(&name)?;
        }
        let links = self.cluster.link_status(&name).await.map_err(status)?;
        let credentials = spawn_blocking(move || dialer.stored())
            .await
            .unwrap_or_default();
        reply(Ok(v1::LinkStatusResponse { links, credentials }))
    }

    async fn delete(
        &self,
        request: Request<v1::DeleteLinkRequest>,
    ) -> LinkReply<v1::DeleteLinkResponse> {
        let name = request.into_inner().name;
        check_name(&name)?;
        let deleted = self.cluster.delete_link(&name).await;
        reply(deleted.map(|existed| v1::DeleteLinkResponse { existed }))
    }

    async fn promote(&self, request: Request<v1::PromoteLinkRequest>) -> LinkReply<v1::LinkStatus> {
        check_name(&request.get_ref().name)?;
        if !request.get_ref().topics.is_empty() {
            check_patterns(&v1::LinkSpec {
                topics: request.get_ref().topics.clone(),
                ..v1::LinkSpec::default()
            })?;
        }
        reply(self.cluster.promote_link(request.into_inner()).await)
    }

    async fn discard(&self, request: Request<v1::DiscardLinkRequest>) -> LinkReply<v1::LinkStatus> {
        check_name(&request.get_ref().name)?;
        reply(self.cluster.discard_link(request.into_inner()).await)
    }

    async fn read_held(
        &self,
        request: Request<v1::ReadHeldRequest>,
    ) -> LinkReply<v1::ReadHeldResponse> {
        reply(self.cluster.read_held(request.into_inner()).await)
    }

    async fn restore(
        &self,
        request: Request<v1::RestoreCopyRequest>,
    ) -> LinkReply<v1::RestoreCopyResponse> {
        reply(self.cluster.restore_copy(request.into_inner()).await)
    }

    async fn reclaim(
        &self,
        request: Request<v1::ReclaimRequest>,
    ) -> LinkReply<v1::ReclaimResponse> {
        let v1::ReclaimRequest { topics, queues } = request.into_inner();
        let spec = v1::LinkSpec {
            topics,
            queues,
            ..v1::LinkSpec::default()
        };
        check_patterns(&spec)?;
        let reclaimed = self.cluster.reclaim_demoted(spec).await;
        reply(reclaimed.map(|objects| v1::ReclaimResponse { objects }))
    }

    async fn set_credentials(
        &self,
        request: Request<v1::LinkCredentials>,
    ) -> LinkReply<v1::SetLinkCredentialsResponse> {
        let (given, dialer) = (request.into_inner(), self.dialer.clone());
        check_name(&given.name)?;
        let is_known = |name: &String| v1::LinkCredentials::FILES.contains(&name.as_str());
        let rule = "can only be token, ca.crt, tls.crt, tls.key, username and password";
        require(given.files.keys().all(is_known), "files", rule)?;
        let stored = spawn_blocking(move || dialer.store(&given.name, &given.files)).await;
        stored
            .unwrap_or_else(|error| Err(error.into()))
            .map_err(|error| {
                let text = format!("a broker cannot store the link's credentials: {error}");
                status(Refusal::new(ErrorCode::Internal, text).unknown())
            })?;
        reply(Ok(v1::SetLinkCredentialsResponse {}))
    }
}

fn reply<T>(result: Result<T, Refusal>) -> LinkReply<T> {
    result.map(Response::new).map_err(status)
}

/// The refusal does not repeat the value: a URL may have a password in it.
fn require(holds: bool, field: &'static str, rule: &str) -> Result<(), Status> {
    if holds {
        return Ok(());
    }
    let text = format!("the link's {field} {rule}; nothing was changed");
    Err(status(
        Refusal::new(ErrorCode::InvalidArgument, text).with("field", field),
    ))
}

const fn is_of_label(c: char) -> bool {
    matches!(c, 'a'..='z' | '0'..='9' | '-')
}

/// A name becomes a directory.
fn check_name(name: &str) -> Result<(), Status> {
    let fits = (1..=NAME_BYTES_MAX).contains(&name.len()) && name.chars().all(is_of_label);
    require(
        fits,
        "name",
        "must be 1 to 63 lower-case letters, digits and `-`",
    )
}

fn check_source(url: &str) -> Result<(), Status> {
    let rest = url.strip_prefix("https://").or(url.strip_prefix("http://"));
    let is_bare = rest.is_some_and(|it| !it.contains(['/', '@', '?', '#', ',']));
    let is_whole = |it: Uri| it.port_u16() > Some(0) && it.host() > Some("");
    let fits = is_bare && url.len() <= URL_BYTES_MAX && url.parse().is_ok_and(is_whole);
    require(
        fits,
        "source",
        "must be https://HOST:PORT or http://HOST:PORT, in 255 bytes, or begin with kafka://",
    )
}

fn check_kafka(spec: &v1::LinkSpec, options: v1::LinkOptions) -> Result<(), Status> {
    let rule = spec.source.parse::<KafkaUrl>().err();
    require(rule.is_none(), "source", rule.unwrap_or_default())?;
    require(
        spec.queues.is_empty(),
        "queues",
        "must be empty, since Kafka has none",
    )?;
    let is_placed = |it: &String| {
        let (namespace, _) = it.split_once('/').unwrap_or_default();
        format!("topic/{namespace}/t").parse::<Address>().is_ok()
    };
    let rule = "must name the namespace that Kafka's topics go into, as shop/* does";
    require(spec.topics.iter().all(is_placed), "topics", rule)?;
    let has_options = options.follow_deletions() || options.copy_policies();
    let rule = "do not apply to Kafka, whose deletions are never followed";
    require(!has_options, "options", rule)
}

fn check_patterns(spec: &v1::LinkSpec) -> Result<(), Status> {
    let fits = |pattern: &String| {
        let (namespace, name) = pattern.split_once('/').unwrap_or_default();
        pattern.len() <= PATTERN_BYTES_MAX
            && !(namespace.is_empty() || name.is_empty() || name.contains(char::is_control))
            && namespace.chars().all(|c| c == '*' || is_of_label(c))
    };
    for (field, patterns) in [("topics", &spec.topics), ("queues", &spec.queues)] {
        require(
            patterns.len() <= PATTERNS_MAX,
            field,
            "can have 64 patterns at most",
        )?;
        let rule = "must be NAMESPACE/NAME, such as shop/*, in 320 bytes";
        require(patterns.iter().all(fits), field, rule)?;
    }
    require(
        spec.topics.len() + spec.queues.len() > 0,
        "topics",
        "or queues must be given",
    )
}
