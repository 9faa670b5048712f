//! Says whether the cluster is well: the overview, the brokers, and lists by verdict.

use std::time::Duration;

use millrace_proto::v1::summary::Stats;
use millrace_proto::v1::{
    BrokersRequest, BrokersResponse, ListRequest, ListResponse, OverviewRequest, OverviewResponse,
    Summary,
};

use crate::admin::Admin;
use crate::error::Error;
use crate::feature_level;
use crate::routing::Route;

/// How long a call waits for the feature level of a cluster that has just been founded.
const LEVEL_WITHIN: Duration = Duration::from_secs(5);

impl Admin {
    /// The queues and groups that need a look and the busiest ones, with sums, as far as this
    /// client may browse them. Works without a majority, and on a control port.
    ///
    /// # Errors
    /// When no server can be reached, or the server refuses the call. Below feature level 4,
    /// `INVALID_ARGUMENT` with `feature_level` in its metadata.
    pub async fn overview(&self, request: OverviewRequest) -> Result<OverviewResponse, Error> {
        self.require_monitor("the overview").await?;
        let ask = |route: Route| {
            let request = self.request(request.clone());
            async move { route.monitor().overview(request).await }
        };
        self.client.query(None, Duration::ZERO, ask).await
    }

    /// The brokers and their shards.
    ///
    /// # Errors
    /// As [`Admin::overview`]; `FORBIDDEN` without the right `browse` in all namespaces.
    pub async fn brokers(&self) -> Result<BrokersResponse, Error> {
        self.require_monitor("the list of brokers").await?;
        let ask = |route: Route| {
            let request = self.request(BrokersRequest {});
            async move { route.monitor().brokers(request).await }
        };
        self.client.query(None, Duration::ZERO, ask).await
    }

    /// The queues and topics that a request selects, from all pages.
    ///
    /// # Errors
    /// As [`Admin::overview`]; only a request with `verdicts` needs feature level 4.
    pub async fn filtered(&self, request: ListRequest) -> Result<ListResponse, Error> {
        if !request.verdicts.is_empty() {
            self.require_monitor("a list by health status").await?;
        }
        let mut listed = self.pages(request.clone()).await?;
        // Brokers of earlier versions ignore the filters.
        listed.items.retain(|item| fits(&request, item));
        Ok(listed)
    }

    /// A control port does not tell the feature level, so there the broker's refusal has to do.
    async fn require_monitor(&self, field: &str) -> Result<(), Error> {
        if self.authorization.is_some() {
            return Ok(());
        }
        let (level, patience) = (feature_level::MONITOR, Some(LEVEL_WITHIN));
        self.client.require_level(level, field, patience).await
    }
}

fn fits(request: &ListRequest, item: &Summary) -> bool {
    let name = item.address.split('/').nth(2).unwrap_or_default();
    let name = name.replace("%2F", "/").replace("%25", "%");
    let activity = item.activity.as_ref();
    let recent = activity.map_or(0, |it| it.recent_dead_letters);
    let may_have_dead_letters = match &item.stats {
        Some(Stats::Queue(stats)) => stats.dead_lettered + stats.dying + recent > 0,
        _ => item.address.starts_with("queue/"),
    };
    name.contains(&request.name) && (may_have_dead_letters || !request.with_dead_letters)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_queue_with_the_new_dead_letters_of_others_fits_their_filter() {
        let request = ListRequest {
            with_dead_letters: true,
            ..ListRequest::default()
        };
        let mut item = Summary {
            stats: Some(Stats::Queue(Default::default())),
            ..Summary::default()
        };
        assert!(!fits(&request, &item));
        item.activity.get_or_insert_default().recent_dead_letters = 3;
        assert!(fits(&request, &item));
    }
}
