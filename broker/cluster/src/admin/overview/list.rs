//! Lists queues and topics with their figures and activity. An object whose shard is silent keeps
//! its row.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join;
use millrace_access::Mode;
use millrace_node::{List, Summary};
use millrace_proto::v1;
use millrace_proto::v1::list_request::Kind;
use millrace_types::{Address, NAME_BYTES_MAX, Refusal, ShardId};
use tokio::time::{Instant, sleep, timeout_at};

use super::activities::{keep_inflows, shards_of};
use super::filter::ObjectFilter;
use super::reporters::Reporters;
use super::sight::Sight;
use crate::admin::AdminLayer;
use crate::admin::describe::encoded;
use crate::admin::health::{ActivityDetail, WatchedName};
use crate::base::argument::{PAGE_SIZE, invalid, length};
use crate::base::caller::Caller;

/// A shard refuses reads while its leader hands over, so it is asked again for this long. A silent
/// shard uses this time up in the first attempt.
const FIGURES_WITHIN: Duration = Duration::from_millis(1_500);
const FIGURES_PAUSE: Duration = Duration::from_millis(100);

impl AdminLayer {
    /// A page of the queues and topics that are declared or kept, as far as the caller may browse
    /// them; from feature level 4 on with their activity. The next page begins after one of these,
    /// so its token names nothing hidden. A page that is filtered by verdict or dead letters can be
    /// short although another one follows.
    ///
    /// # Errors
    /// `UNAUTHENTICATED`, `CREDENTIAL_EXPIRED`; `INVALID_ARGUMENT`, also for verdicts below feature
    /// level 4; `SHARD_UNAVAILABLE` if the catalogue cannot be read.
    #[crate::boxed]
    pub async fn list_objects(
        &self,
        caller: &Caller,
        request: v1::ListRequest,
    ) -> Result<v1::ListResponse, Refusal> {
        let mut filter = filter(&request)?;
        let caller = &self.admit_known(caller).await?;
        if !filter.verdicts.is_empty() {
            self.require_monitor("verdicts").await?;
        }
        filter.sight = self.list_sight(caller, &request.namespace, &filter).await?;
        let reporters = Reporters::new(self);
        let (addresses, next_page_token) = page(&reporters, &filter, request.order).await?;
        let mut items = self.rows(&reporters, &addresses, &request).await?;
        items.retain(|row| filter.keeps(row));
        request.order().sort(&mut items);
        self.hide_inflows(caller, &mut items).await;
        let list = List {
            queues: filter.queues,
            topics: filter.topics,
            namespace: Some(request.namespace).filter(|it| !it.is_empty()),
            ..List::default()
        };
        Ok(v1::ListResponse {
            items,
            next_page_token,
            filtered: self.filters_list(caller, &list).await,
        })
    }

    /// The summaries of those objects that exist, in their order. Only shards for which `is_asked`
    /// holds are waited for.
    pub(super) async fn figures(
        &self,
        addresses: &[Address],
        is_asked: &(dyn Fn(ShardId) -> bool + Sync),
    ) -> Vec<Summary> {
        let broker = self.broker();
        let view = broker.catalogue().borrow().clone();
        let mut asked = addresses.to_vec();
        asked.retain(|address| {
            let object = view.lookup(address);
            object.is_some_and(|it| shards_of(&it).into_iter().all(is_asked))
        });
        let end = Instant::now() + FIGURES_WITHIN;
        let keyed = |summary: Summary| (summary.address.clone(), summary);
        let page = broker.page(asked, addresses.len()).await;
        let mut found: BTreeMap<_, _> = page.items.into_iter().map(keyed).collect();
        while Instant::now() + FIGURES_PAUSE < end {
            let refused = found.values().filter(|it| it.kind.is_none());
            let mut refused: Vec<Address> = refused.map(|it| it.address.clone()).collect();
            refused.retain(|address| view.topology().is_ok_and(|it| it.is_applied(address)));
            if refused.is_empty() {
                break;
            }
            sleep(FIGURES_PAUSE).await;
            if let Ok(page) = timeout_at(end, broker.page(refused, addresses.len())).await {
                found.extend(page.items.into_iter().map(keyed));
            }
        }
        let summaries = addresses.iter().filter_map(|address| {
            let found = found.remove(address);
            found.or_else(|| broker.declared_summary(address))
        });
        summaries.collect()
    }

    async fn list_sight(
        &self,
        caller: &Caller,
        namespace: &str,
        filter: &ObjectFilter,
    ) -> Result<Sight, Refusal> {
        if self.access().mode() != Mode::Enforce {
            return Ok(Sight::all().narrowed(namespace));
        }
        let mut namespaces = self.census()?.namespaces();
        namespaces.retain(|it| namespace.is_empty() || it == namespace);
        let resources = filter.resources();
        Ok(self.sight(caller, namespaces, &resources).await.0)
    }

    async fn rows(
        &self,
        reporters: &Reporters<'_>,
        addresses: &[Address],
        request: &v1::ListRequest,
    ) -> Result<Vec<v1::Summary>, Refusal> {
        let has_activity = self.has_operations();
        let is_cut_off = reporters.is_cut_off();
        let is_asked = move |_: ShardId| !is_cut_off;
        let watched = if has_activity { addresses } else { &[] };
        let activities = reporters.activities(watched, ActivityDetail::List);
        let (figures, mut activities) = join(self.figures(addresses, &is_asked), activities).await;
        let mut rows = Vec::new();
        for facts in figures {
            let reported = activities.remove(&facts.address);
            let activity = has_activity.then(|| self.shown_activity(&facts, reported));
            let row = match request.with_declarations {
                true => encoded::declared_summary(facts)?,
                false => encoded::summary(facts),
            };
            rows.push(v1::Summary { activity, ..row });
        }
        Ok(rows)
    }

    async fn hide_inflows(&self, caller: &Caller, rows: &mut [v1::Summary]) {
        let mut sources = BTreeSet::new();
        for activity in rows.iter().filter_map(|row| row.activity.as_ref()) {
            sources.extend(activity.inflows.iter().map(|it| it.topic.clone()));
        }
        let hidden = self.hidden_topics(caller, sources).await;
        for activity in rows.iter_mut().filter_map(|row| row.activity.as_mut()) {
            keep_inflows(activity, |topic| !hidden.contains(topic));
        }
    }
}

/// The addresses on a page, and the token of the next one.
async fn page(
    reporters: &Reporters<'_>,
    filter: &ObjectFilter,
    order: i32,
) -> Result<(Vec<Address>, String), Refusal> {
    if order != 0 {
        let (names, next) = reporters.ranked(filter, order, None).await?;
        let addresses = names.into_iter().filter_map(|name| match name {
            WatchedName::Address(address) => Some(address),
            WatchedName::Group(_) => None,
        });
        return Ok((addresses.collect(), next));
    }
    let mut addresses = reporters.candidates(filter).await?;
    let has_more = addresses.len() == filter.count as usize;
    addresses.truncate(filter.count as usize - 1);
    let next = addresses
        .last()
        .filter(|_| has_more)
        .map(ToString::to_string);
    Ok((addresses, next.unwrap_or_default()))
}

/// Checks a request. The filter sees nothing yet, and asks for one address more than the page has,
/// which shows whether another page follows.
fn filter(request: &v1::ListRequest) -> Result<ObjectFilter, Refusal> {
    let kind = Kind::try_from(request.kind)
        .map_err(|_| invalid("kind", format!("{} is not known", request.kind)))?;
    let count = PAGE_SIZE.check(request.page_size)? + 1;
    // The token is the last address of the previous page. Clients must not rely on that.
    let after = request.page_token.clone();
    if request.order == 0 && !after.is_empty() && after.parse::<Address>().is_err() {
        let text = "is none of ours; start again without it";
        return Err(invalid("page_token", text));
    }
    length("name", &request.name, NAME_BYTES_MAX)?;
    let verdicts: BTreeSet<i32> = request.verdicts.iter().copied().collect();
    let is_unknown = |verdict: &&i32| v1::verdict::Kind::try_from(**verdict).is_err();
    if let Some(unknown) = verdicts.iter().find(is_unknown) {
        return Err(invalid("verdicts", format!("{unknown} is not known")));
    }
    Ok(ObjectFilter {
        queues: kind != Kind::Topic,
        topics: kind != Kind::Queue && !request.with_dead_letters,
        name: request.name.clone(),
        verdicts: verdicts.into_iter().collect(),
        with_dead_letters: request.with_dead_letters,
        after,
        count,
        ..ObjectFilter::default()
    })
}
