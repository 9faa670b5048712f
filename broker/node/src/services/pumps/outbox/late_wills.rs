//! Finds the retained wills that a broker's own outage has delayed until their device was back. A
//! device with a new client id cannot cancel its will, which would report it offline for good.

use std::time::Duration;

use futures::future::BoxFuture;
use millrace_engine::outbox::Unrouted;
use millrace_types::{Address, FilterWord, SubjectFilter};

use crate::services::live::message::LiveMessage;
use crate::services::pumps::Pumps;

/// A will is sent if the shards of its subject and of the other client take longer to answer.
const WAIT_MAX: Duration = Duration::from_secs(1);
/// How long before a late will its device may have returned: the grace after a drain, or an
/// election and the silence of a dead node.
const OUTAGE_MS_MAX: u64 = 30_000;

/// Tells whether a client id is connected to an exchange.
pub(crate) type IsConnected = dyn Fn(Address, String) -> BoxFuture<'static, bool> + Send + Sync;

/// True if a client that is still connected has retained a message at the subject of a late will,
/// during the outage.
pub(super) async fn is_outdated(pumps: &Pumps, entry: &Unrouted, will: &LiveMessage) -> bool {
    let has_successor = async {
        let words = will.subject.split('.');
        let filter = SubjectFilter::new(words.map(|it| FilterWord::Text(it.into())).collect());
        let mut values = pumps.last_values.last_values(&entry.exchange, filter.ok()?);
        let value = values.next_page().await.ok()??.pop()?;
        let is_recent = value.published_at > will.published_at
            && entry.will_due()?.millis_since(value.published_at) <= OUTAGE_MS_MAX;
        if value.sender == will.sender || !is_recent {
            return None;
        }
        let is_connected = pumps.is_connected.get()?;
        Some(is_connected(entry.exchange.clone(), value.sender.clone()?).await)
    };
    let found = pumps.host.within(WAIT_MAX, has_successor).await;
    found.flatten().unwrap_or(false)
}
