//! Owns a value whose destructor may block on the disk, and drops it on a thread that may block.

use std::sync::Arc;

use millrace_host::Host;

pub(crate) struct Pooled<T: Send + 'static> {
    /// `None` only while this is dropped.
    value: Option<T>,
    host: Arc<dyn Host>,
}

impl<T: Send + 'static> Pooled<T> {
    pub(crate) fn new(host: &Arc<dyn Host>, value: T) -> Self {
        let (value, host) = (Some(value), Arc::clone(host));
        Self { value, host }
    }

    pub(crate) const fn get(&self) -> &T {
        self.value.as_ref().expect("it is not dropped yet")
    }

    /// The value, for a thread that may block.
    pub(crate) fn into_inner(mut self) -> T {
        self.value.take().expect("it is not dropped yet")
    }
}

impl<T: Send + 'static> Drop for Pooled<T> {
    fn drop(&mut self) {
        if let Some(value) = self.value.take() {
            self.host.blocking(Box::new(move || drop(value)));
        }
    }
}
