//! Starts the client's background tasks. Each ends by itself when its handles are dropped or
//! closed, so nobody has to wait for it or stop it.

use std::future::Future;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use futures::future::BoxFuture;

/// Runs a driver in the background.
pub(crate) fn spawn(driver: impl Future<Output = ()> + Send + 'static) {
    drop(tokio::spawn(driver));
}

/// Calls a handler. A panic before it returns its future becomes a panic of that future, so that it
/// ends only the handler's task.
pub(crate) fn guarded<M, F>(handler: &dyn Fn(M) -> F, message: M) -> BoxFuture<'static, F::Output>
where
    F: Future + Send + 'static,
{
    match catch_unwind(AssertUnwindSafe(|| handler(message))) {
        Ok(handling) => Box::pin(handling),
        Err(panic) => Box::pin(async move { resume_unwind(panic) }),
    }
}
