//! Serves the connections of the client port. Each has one task, which also runs its streams of
//! messages. Other calls get tasks of their own, so that they can use several processors.

use std::convert::Infallible;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use axum::http::{Request, Response};
use futures::future::BoxFuture;
use futures::{FutureExt as _, StreamExt as _};
use hyper::body::Incoming;
use hyper::server::conn::http2::Builder;
use hyper_util::rt::{TokioIo, TokioTimer};
use millrace_cluster::{Kind, Stop, Tasks, WhenCutOff};
use millrace_front::{Connection, Link, Listener};
use millrace_http2::Coalescing;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::service::Routes;

use super::task_group::{Spawner, TaskGroup};
use super::{
    CONNECTION_WINDOW_BYTES, FRAME_BYTES_MAX, HEADER_LIST_BYTES_MAX, Http2Connection,
    KEEP_ALIVE_EVERY, KEEP_ALIVE_WITHIN, STREAM_WINDOW_BYTES, STREAMS_MAX,
};
use crate::services::rare::Rare;

/// The calls that run in the task of their connection. Their requests have its [`Spawner`].
const MESSAGE_STREAMS: [&str; 3] = [
    "/millrace.v1.Publisher/PublishStream",
    "/millrace.v1.Consumer/Consume",
    "/millrace.v1.StreamReader/Subscribe",
];

/// The services of the client port, as the front of its listener.
#[derive(Debug)]
pub struct ClientPort {
    /// The services.
    pub routes: Routes,
    /// Runs the connections. Its drain tells the clients to connect elsewhere.
    pub tasks: Tasks,
}

/// Passes the calls of one connection to the services.
struct Calls {
    routes: Routes,
    link: Link,
    executor: CallExecutor,
}

/// The library passes each call to this right after it has passed it to [`Calls`].
#[derive(Clone)]
struct CallExecutor {
    group: Spawner,
    /// True if the last call is one of [`MESSAGE_STREAMS`].
    is_stream: Arc<AtomicBool>,
}

impl millrace_front::Front for ClientPort {
    fn serve(&self, listener: Listener) -> BoxFuture<'static, Result<(), String>> {
        let mut connections = listener.when_cut_off(WhenCutOff::CloseOld).into_acceptor();
        let (routes, tasks) = (self.routes.clone().prepare(), self.tasks.clone());
        Box::pin(async move {
            loop {
                let connection = tokio::select! {
                    biased;
                    () = tasks.stop().draining() => return Ok(()),
                    Some(connection) = connections.next() => connection,
                };
                let group = serve(connection, routes.clone(), tasks.stop().clone());
                let serving = group.map(Ok::<(), Infallible>);
                tasks.spawn(Kind::Connection, "gRPC connection", serving);
            }
        })
    }
}

/// Ends after the connection and all of its streams.
fn serve(connection: Connection, routes: Routes, stop: Stop) -> TaskGroup {
    let (group, link) = (TaskGroup::default(), connection.link().clone());
    link.multiplex(STREAM_WINDOW_BYTES.into());
    let socket = TokioIo::new(Coalescing::new(Http2Connection::new(connection, ())));
    let executor = CallExecutor {
        group: group.spawner().clone(),
        is_stream: Arc::default(),
    };
    let mut server = Builder::new(executor.clone());
    server
        .timer(TokioTimer::new())
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .keep_alive_interval(KEEP_ALIVE_EVERY)
        .keep_alive_timeout(KEEP_ALIVE_WITHIN)
        .max_concurrent_streams(STREAMS_MAX)
        .max_local_error_reset_streams(None)
        .max_frame_size(FRAME_BYTES_MAX)
        .max_header_list_size(HEADER_LIST_BYTES_MAX);
    let calls = Calls {
        routes,
        link,
        executor,
    };
    let mut serving = Box::pin(server.serve_connection(socket, calls));
    let mut drain = Some(Rare::new(async move { stop.draining().await }));
    group.spawner().spawn(poll_fn(move |context| {
        let begun = drain.take_if(|drain| pin!(drain.happened()).poll(context).is_ready());
        if begun.is_some() {
            serving.as_mut().graceful_shutdown();
        }
        // `Http2Connection` logs why a connection has failed.
        serving.as_mut().poll(context).map(drop)
    }));
    group
}

impl hyper::service::Service<Request<Incoming>> for Calls {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = <Routes as Service<Request<Incoming>>>::Future;

    fn call(&self, mut request: Request<Incoming>) -> Self::Future {
        let is_stream = MESSAGE_STREAMS.contains(&request.uri().path());
        self.executor.is_stream.store(is_stream, Ordering::Relaxed);
        if is_stream {
            request.extensions_mut().insert(self.executor.group.clone());
        }
        request.extensions_mut().insert(self.link.clone());
        // A router is always ready.
        Service::call(&mut self.routes.clone(), request)
    }
}

impl<F: Future<Output = ()> + Send + 'static> hyper::rt::Executor<F> for CallExecutor {
    fn execute(&self, call: F) {
        if self.is_stream.load(Ordering::Relaxed) {
            self.group.spawn(call);
        } else {
            // It ends with its connection, and `calls` makes the drain wait for it.
            tokio::spawn(call);
        }
    }
}

#[cfg(test)]
mod tests {
    use millrace_proto::DESCRIPTOR_SET;
    use prost::Message as _;
    use prost_types::FileDescriptorSet;

    use super::*;

    #[test]
    fn the_streams_of_messages_are_calls_of_the_protocol() {
        let mut paths = Vec::new();
        for file in FileDescriptorSet::decode(DESCRIPTOR_SET).unwrap().file {
            for service in &file.service {
                let prefix = format!("/{}.{}", file.package(), service.name());
                let streams = service.method.iter().filter(|it| it.client_streaming());
                paths.extend(streams.map(|it| format!("{prefix}/{}", it.name())));
            }
        }
        for path in MESSAGE_STREAMS {
            assert!(paths.iter().any(|it| it == path), "{path}");
        }
    }
}
