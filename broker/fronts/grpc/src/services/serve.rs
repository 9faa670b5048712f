//! Implements the trait of a gRPC service by methods of the same names.
//!
//! The generated traits use `async_trait`, whose bounds on lifetimes make the compiler prove anew,
//! for each call, that the futures of the cluster are `Send`. That takes it seconds each time. So a
//! function without such bounds boxes the future, and shares its proofs with all others.

use futures::future::BoxFuture;
use tonic::{Response, Status};

/// The future of a call in [`serve!`](crate::serve).
pub type ServiceCall<'a, T> = BoxFuture<'a, Result<Response<T>, Status>>;

/// Takes the trait, the type, the trait's streams, and each call with its request and response.
#[macro_export]
macro_rules! serve {
    (impl $($trait:ident)::+ for $service:ty {
        $(type $stream:ident = $frames:ty;)*
        $(fn $call:ident($request:ty) -> $response:ty;)*
    }) => {
        impl $($trait)::+ for $service {
            $(type $stream = $frames;)*

            $(fn $call<'service, 'call>(
                &'service self,
                request: tonic::Request<$request>,
            ) -> $crate::ServiceCall<'call, $response>
            where
                'service: 'call,
                Self: 'call,
            {
                fn boxed(
                    service: &$service,
                    request: tonic::Request<$request>,
                ) -> $crate::ServiceCall<'_, $response> {
                    Box::pin(service.$call(request))
                }
                boxed(self, request)
            })*
        }
    };
}

pub(super) use serve;
