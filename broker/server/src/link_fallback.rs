//! Finds another broker of a link's source while the one in the link's address cannot serve.
//!
//! This needs an address that the broker advertises. Behind any other, such as a load balancer's,
//! the advertised addresses may lead elsewhere, even to the standby's own brokers.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use millrace_node::LinkEndpoint;
use millrace_proto::v1::routing_client::RoutingClient;
use millrace_proto::v1::{RoutingRequest, RoutingState};
use millrace_types::Refusal;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use crate::link_dialer::{LinkDialer, SourceChannel};
use crate::private_file;

/// Name of the file in the data directory. One that cannot be read counts as empty.
const FILE: &str = "link-sources.json";
/// A broker that takes longer to list its cluster is passed over, if another one is known.
const ANSWER_WITHIN: Duration = Duration::from_secs(2);
/// With the wait for a named broker that is silent, this fits into the time limit of a call.
const OTHERS_WITHIN: Duration = Duration::from_secs(4);
/// Upper bound of the brokers that are tried, all at once.
const OTHERS_MAX: usize = 8;
const LEARN_EVERY: Duration = Duration::from_secs(60);
/// The interval while the brokers of a source are unknown.
const LEARN_SOON: Duration = Duration::from_secs(2);

/// The other brokers of a source.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Others {
    cluster_id: String,
    urls: Vec<String>,
    /// The most shards whose leaders the named broker has known at once.
    shards: usize,
}

impl Others {
    fn beside(url: &str, state: &RoutingState) -> Self {
        let (scheme, named) = url.split_once("://").unwrap_or_default();
        let named = named.trim_end_matches('/');
        let all = || state.nodes.iter().map(|it| it.client_address.as_str());
        let is_advertised = all().any(|it| it == named);
        let others = all().filter(|it| is_advertised && *it != named);
        Self {
            cluster_id: state.cluster_id.clone(),
            urls: Vec::from_iter(others.take(OTHERS_MAX).map(|it| format!("{scheme}://{it}"))),
            shards: state.leaders.len().max(1),
        }
    }
}

/// Remembers the brokers of each source, also over a restart.
pub(crate) struct LinkFallback {
    path: PathBuf,
    known: Mutex<BTreeMap<LinkEndpoint, Others>>,
}

impl LinkFallback {
    pub(crate) fn open(data_dir: &Path) -> Self {
        let path = data_dir.join(FILE);
        let text = fs::read(&path).unwrap_or_default();
        let stored: Vec<(LinkEndpoint, Others)> = serde_json::from_slice(&text).unwrap_or_default();
        let known = Mutex::new(BTreeMap::from_iter(stored));
        Self { path, known }
    }

    /// Takes the broker that knows the leaders of the most shards, and of equals the named one. If
    /// no broker answers, the result is that for the link's own address.
    pub(crate) async fn connect(
        &self,
        dialer: &LinkDialer,
        to: &LinkEndpoint,
    ) -> Result<SourceChannel, Refusal> {
        let mut best = dialer.connect(&to.link, &to.address).await;
        let others = self.known.lock().get(to).cloned().unwrap_or_default();
        let mut most = match &best {
            _ if others.urls.is_empty() => return best,
            Ok(channel) => routing(channel).await.map(|it| it.leaders.len()),
            Err(_) => None,
        };
        let tries = others.urls.iter().map(|url| ask(dialer, &to.link, url));
        let mut answers = pin!(FuturesUnordered::from_iter(tries).take_until(sleep(OTHERS_WITHIN)));
        while most < Some(others.shards)
            && let Some(answer) = answers.next().await
        {
            if let Some((channel, state)) = answer
                && state.cluster_id == others.cluster_id
                && most < Some(state.leaders.len())
            {
                (most, best) = (Some(state.leaders.len()), Ok(channel));
            }
        }
        best
    }

    /// Keeps learning the brokers of these sources, and forgets those that leave the list.
    pub(crate) async fn follow(
        &self,
        dialer: &LinkDialer,
        mut sources: watch::Receiver<Vec<LinkEndpoint>>,
    ) {
        let (mut before, mut stored) = (Vec::new(), self.known.lock().clone());
        loop {
            let now = sources.borrow_and_update().clone();
            // A node that starts may not have heard of all stored links yet.
            (self.known.lock()).retain(|it, _| now.contains(it) || !before.contains(it));
            join_all(now.iter().map(|to| self.learn(dialer, to))).await;
            let known = self.known.lock().clone();
            let pause = match now.iter().all(|it| known.contains_key(it)) {
                true => LEARN_EVERY,
                false => LEARN_SOON,
            };
            if known != stored {
                match self.store(&known).await {
                    Ok(()) => stored = known,
                    Err(error) => tracing::warn!(%error, "{FILE} cannot be written"),
                }
            }
            before = now;
            timeout(pause, sources.changed()).await.ok();
        }
    }

    async fn learn(&self, dialer: &LinkDialer, to: &LinkEndpoint) {
        let Some((_, state)) = ask(dialer, &to.link, &to.address).await else {
            return;
        };
        let (mut new, mut known) = (Others::beside(&to.address, &state), self.known.lock());
        match known.get(to) {
            // It may have lost its disk, and with it the list.
            Some(_) if state.leaders.is_empty() => return,
            Some(old) if old.cluster_id == new.cluster_id => {
                new.shards = new.shards.max(old.shards);
            }
            _ => {}
        }
        known.insert(to.clone(), new);
    }

    async fn store(&self, known: &BTreeMap<LinkEndpoint, Others>) -> std::io::Result<()> {
        let (path, text) = (
            self.path.clone(),
            serde_json::to_vec(&Vec::from_iter(known))?,
        );
        spawn_blocking(move || private_file::replace(&path, &text)).await?
    }
}

async fn ask(dialer: &LinkDialer, link: &str, url: &str) -> Option<(SourceChannel, RoutingState)> {
    let channel = dialer.connect(link, url).await.ok()?;
    let state = routing(&channel).await?;
    Some((channel, state))
}

async fn routing(channel: &SourceChannel) -> Option<RoutingState> {
    let mut client = RoutingClient::new(channel.clone());
    let answer = timeout(ANSWER_WITHIN, client.metadata(RoutingRequest {})).await;
    Some(answer.ok()?.ok()?.into_inner())
}

#[cfg(test)]
mod tests {
    use millrace_proto::v1::RoutingNode;

    use super::*;

    #[test]
    fn only_an_advertised_address_leads_to_the_other_brokers() {
        let node = |address: &str| RoutingNode {
            client_address: address.into(),
            ..RoutingNode::default()
        };
        let state = RoutingState {
            nodes: vec![node("a:7070"), node("b:7070")],
            ..RoutingState::default()
        };
        let urls = |url| Others::beside(url, &state).urls;
        assert_eq!(urls("https://a:7070/"), ["https://b:7070"]);
        assert_eq!(urls("https://balancer:7070"), [""; 0]);
    }
}
