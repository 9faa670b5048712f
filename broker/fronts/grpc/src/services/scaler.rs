//! KEDA's service `externalscaler.ExternalScaler`. KEDA sends no `authorization` header, so the
//! caller is known by its certificate or by credentials in the trigger's metadata.

mod messages;
mod metadata;

use axum::body::Body;
use axum::extract::Request as HttpRequest;
use axum::response::Response as HttpResponse;
use axum::routing::post;
use futures::future::BoxFuture;
use millrace_cluster::{Activations, Caller, DemandMetric, Kind, Login, ScaleTrigger};
use millrace_types::{ErrorCode, Refusal};
use prost::Message;
use tonic::server::{Grpc, ServerStreamingService, UnaryService};
use tonic::service::Routes;
use tonic::{Code, Request, Response, Status};
use tonic_prost::ProstCodec;

use super::outbox::{Gone, Outbox, Replies, outbox};
use super::{Front, caller};
use crate::status::status;
use messages::{GetMetricsRequest, IsActiveResponse, MetricsResponse, ScaledObjectRef};
use metadata::{PASSWORD, TOKEN, USERNAME};

pub(crate) const SERVICE_NAME: &str = "externalscaler.ExternalScaler";
/// Upper bound for a request: a token and a few short fields.
const REQUEST_BYTES_MAX: usize = 32 << 10;

/// Adds the service to those of a port.
pub(super) fn add(mut routes: Routes, front: &Front) -> Routes {
    let front = front.clone();
    let serve = move |request: HttpRequest| serve(front, request);
    let path = format!("/{SERVICE_NAME}/{{method}}");
    let router = routes.axum_router_mut();
    *router = std::mem::take(router).route(&path, post(serve));
    routes
}

async fn serve(front: Front, request: HttpRequest) -> HttpResponse {
    let method = request.uri().path().rsplit('/').next().unwrap_or_default();
    let method = method.to_owned();
    let response = match method.as_str() {
        "GetMetricSpec" => {
            let mut grpc = server::<MetricsResponse, ScaledObjectRef>();
            grpc.unary(GetMetricSpec, request).await
        }
        "GetMetrics" => {
            let mut grpc = server::<MetricsResponse, GetMetricsRequest>();
            grpc.unary(GetMetrics(front), request).await
        }
        "IsActive" => {
            let mut grpc = server::<IsActiveResponse, ScaledObjectRef>();
            grpc.unary(IsActive(front), request).await
        }
        "StreamIsActive" => {
            let mut grpc = server::<IsActiveResponse, ScaledObjectRef>();
            grpc.server_streaming(StreamIsActive(front), request).await
        }
        _ => return Status::unimplemented("the scaler has no such method").into_http(),
    };
    response.map(Body::new)
}

fn server<Out, In>() -> Grpc<ProstCodec<Out, In>>
where
    Out: Message + Send + 'static,
    In: Message + Default + Send + 'static,
{
    Grpc::new(ProstCodec::<Out, In>::default()).max_decoding_message_size(REQUEST_BYTES_MAX)
}

/// Answers from the metadata alone, because KEDA may not ask again after a failure.
struct GetMetricSpec;
struct GetMetrics(Front);
struct IsActive(Front);
struct StreamIsActive(Front);

impl UnaryService<ScaledObjectRef> for GetMetricSpec {
    type Response = MetricsResponse;
    type Future = std::future::Ready<Result<Response<MetricsResponse>, Status>>;

    fn call(&mut self, request: Request<ScaledObjectRef>) -> Self::Future {
        let spec = |it: ScaleTrigger| MetricsResponse::of(metric_name(&it), it.target);
        let spec = request.get_ref().trigger().map(spec);
        std::future::ready(spec.map(Response::new).map_err(status))
    }
}

impl UnaryService<GetMetricsRequest> for GetMetrics {
    type Response = MetricsResponse;
    type Future = BoxFuture<'static, Result<Response<MetricsResponse>, Status>>;

    fn call(&mut self, request: Request<GetMetricsRequest>) -> Self::Future {
        let (front, client) = (self.0.clone(), caller(&request));
        let object = request.into_inner().object;
        Box::pin(async move {
            let (caller, trigger) = read(&front, client, &object).await?;
            let value = front.cluster.demand(&caller, &trigger).await;
            let value = value.map_err(for_keda)?;
            Ok(Response::new(MetricsResponse::of(
                metric_name(&trigger),
                value,
            )))
        })
    }
}

impl UnaryService<ScaledObjectRef> for IsActive {
    type Response = IsActiveResponse;
    type Future = BoxFuture<'static, Result<Response<IsActiveResponse>, Status>>;

    fn call(&mut self, request: Request<ScaledObjectRef>) -> Self::Future {
        let (front, client) = (self.0.clone(), caller(&request));
        let object = request.into_inner();
        Box::pin(async move {
            let (caller, trigger) = read(&front, client, &object).await?;
            let result = front.cluster.has_demand(&caller, &trigger).await;
            let result = result.map_err(for_keda)?;
            Ok(Response::new(IsActiveResponse { result }))
        })
    }
}

impl ServerStreamingService<ScaledObjectRef> for StreamIsActive {
    type Response = IsActiveResponse;
    type ResponseStream = Replies<IsActiveResponse>;
    type Future = BoxFuture<'static, Result<Response<Self::ResponseStream>, Status>>;

    fn call(&mut self, request: Request<ScaledObjectRef>) -> Self::Future {
        let (front, client) = (self.0.clone(), caller(&request));
        let object = request.into_inner();
        Box::pin(async move {
            front.admit()?;
            let (caller, trigger) = read(&front, client, &object).await?;
            let activations = front.cluster.activations(&caller, trigger).await;
            let activations = activations.map_err(for_keda)?;
            let (outbox, replies) = outbox();
            front
                .cluster
                .tasks()
                .spawn(Kind::Stream, "scaler", async move {
                    // After an end without an error, KEDA connects again soonest.
                    if let Ok(refusal) = tell(activations, &outbox).await
                        && refusal.code != ErrorCode::Draining
                    {
                        outbox.fail(refusal).await;
                    }
                    Ok::<(), Refusal>(())
                });
            Ok(Response::new(replies))
        })
    }
}

/// Sends the state and each activation until the stream has to end, and returns the reason.
async fn tell(
    mut activations: Activations,
    outbox: &Outbox<IsActiveResponse>,
) -> Result<Refusal, Gone> {
    loop {
        let result = activations.is_active();
        outbox.send(IsActiveResponse { result }).await?;
        let changed = tokio::select! {
            biased;
            () = outbox.closed() => return Err(Gone),
            changed = activations.changed() => changed,
        };
        if let Err(refusal) = changed {
            return Ok(refusal);
        }
    }
}

/// Reads the trigger, and adds its credentials to the caller. They count more than a certificate.
async fn read(
    front: &Front,
    client: Caller,
    object: &ScaledObjectRef,
) -> Result<(Caller, ScaleTrigger), Status> {
    let trigger = object.trigger().map_err(status)?;
    let caller = match (object.field(TOKEN), object.field(PASSWORD)) {
        (Some(token), _) => client.showing(format!("Bearer {token}").into()),
        (None, Some(password)) => {
            let login = Login {
                name: object.field(USERNAME).unwrap_or_default(),
                password: password.as_bytes(),
                certificate: None,
            };
            let logged_in = front.cluster.login(client, login).await;
            logged_in.map_err(for_keda)?.caller
        }
        (None, None) => client,
    };
    Ok((caller, trigger))
}

/// KEDA makes the name unique, and it becomes part of a URL.
const fn metric_name(trigger: &ScaleTrigger) -> &'static str {
    match trigger.metric {
        DemandMetric::Backlog => "millrace-backlog",
        DemandMetric::Age => "millrace-age",
    }
}

/// Gives every refusal that passes by itself the code `UNAVAILABLE`, and says where credentials go.
fn for_keda(mut refusal: Refusal) -> Status {
    if refusal
        .metadata
        .get("cause")
        .is_some_and(|cause| cause == "missing")
    {
        refusal.message = format!(
            "the trigger has no credentials: it needs a client certificate, or {TOKEN} or \
             {PASSWORD} with a variable that the scaled container has"
        );
    }
    let status = status(refusal);
    match status.code() {
        Code::InvalidArgument | Code::NotFound | Code::Unavailable => status,
        Code::Unauthenticated | Code::PermissionDenied => status,
        _ => Status::unavailable(status.message()),
    }
}
