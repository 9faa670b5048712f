//! Promotes topics of a link to Kafka. Kafka cannot be sealed, so a planned promotion takes the
//! topics when their ends have stood still and are copied. It changes nothing before its last step.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use millrace_engine::catalogue::{
    ClusterLink, CopyCommand, HandoverCommand, LinkCommand, LinkStage, link_matches,
};
use millrace_engine::mirror::Promotion;
use millrace_proto::v1;
use millrace_proto::v1::promote_link_request::Mode;
use millrace_records::source::{KafkaEnds, KafkaGroups};
use millrace_types::{ErrorCode, Refusal};

use super::{is_switched, trail};
use crate::services::mirrors::book::LogPair;
use crate::services::mirrors::driver::LinkDriver;
use crate::services::mirrors::promoting::busy;
use crate::services::mirrors::remote::RemoteSource;
use crate::services::mirrors::status::members;
use crate::services::mirrors::wire::ObjectPage;
use crate::services::mirrors::{Mirrors, invalid};

/// How long the ends have to stand still. Consumers commit at this interval, too.
const STILL_FOR: Duration = Duration::from_secs(5);
/// The promotion of a whole link is cancelled after this, unless it only waits for the copying.
const DEADLINE: Duration = Duration::from_secs(90);
const RETRY: Duration = Duration::from_secs(1);
/// The key in the metadata of a refusal that has the number of records which are not copied yet.
const BACKLOG: &str = "backlog";

/// Some of Kafka's topics at one moment.
struct KafkaSnapshot {
    pairs: Vec<LogPair>,
    ends: Vec<KafkaEnds>,
    groups: KafkaGroups,
}

impl Mirrors {
    /// Promotes the topics of some patterns, and returns when they are writable.
    pub(in crate::services::mirrors) async fn switch_topics(
        self: &Arc<Self>,
        link: ClusterLink,
        asked: &v1::PromoteLinkRequest,
    ) -> Result<(), Refusal> {
        let driver = LinkDriver::new(self, link);
        let (link, view) = (&driver.source.link, self.view());
        let promotion = match asked.mode() {
            _ if !driver.source.is_kafka() => {
                return Err(invalid("only a link to Kafka is promoted topic by topic"));
            }
            Mode::Planned => Promotion::Planned,
            Mode::Forced => Promotion::Forced,
            _ => return Err(invalid("topics are promoted as planned or by force")),
        };
        let patterns = Vec::from_iter(asked.topics.iter().map(|it| format!("topic/{it}")));
        let (topology, mut addresses) = (view.topology()?, members(view.topology()?, link));
        let deleted = topology.deleted_promoted(&link.name);
        for (pattern, text) in patterns.chunks(1).zip(&asked.topics) {
            let is_known = topology.roles().any(|(it, _)| {
                link_matches(pattern, it)
                    && (addresses.contains(it) || is_switched(topology, it, &link.source_cluster))
            });
            if !is_known && !deleted.iter().any(|it| link_matches(pattern, it)) {
                return Err(invalid(format!("link {} has no topic {text:?}", link.name)));
            }
        }
        addresses.retain(|it| link_matches(&patterns, it) && !link.is_promoted());
        if addresses.is_empty() {
            return self.await_roles(view.revision()).await;
        }
        if link.stage != LinkStage::Copying {
            let text = format!("link {} is paused, or is promoted as a whole", link.name);
            return Err(invalid(text));
        }
        if promotion == Promotion::Planned {
            let (_, still) = driver.await_standstill(&patterns).await?;
            if !asked.dry_run {
                let copied = driver.copy_groups(&still.groups, &still.pairs).await;
                copied.map_err(|it| waiting(it.message))?;
            }
        }
        if asked.dry_run {
            return Ok(());
        }
        tracing::info!(
            link = link.name,
            ?patterns,
            ?promotion,
            "topics of Kafka are promoted"
        );
        let command = CopyCommand::Promote(link.epoch, addresses, promotion);
        let revision = self.order_link(LinkCommand::Copies(command)).await?;
        self.await_roles(revision).await
    }
}

impl RemoteSource {
    /// Refuses if Kafka does not show a copied topic of these patterns. It may only hide it, and
    /// have more records.
    pub(in crate::services::mirrors) fn check_shown(
        &self,
        offer: &ObjectPage,
        patterns: &[String],
    ) -> Result<(), Refusal> {
        let shown = BTreeSet::from_iter(offer.objects.iter().map(|it| &it.object.declared.address));
        let mut gone = members(self.mirrors.view().topology()?, &self.link);
        gone.retain(|it| link_matches(patterns, it) && !shown.contains(it));
        gone.first().map_or(Ok(()), |topic| {
            Err(invalid(format!(
                "Kafka has deleted {topic}, or hides it from the link; promote that topic by force"
            )))
        })
    }
}

impl LinkDriver {
    /// Ends with the link promoted, or on its way back to copying. Rounds go on meanwhile.
    pub(super) async fn switch_all(&self) -> Result<(), Refusal> {
        let rounds = async {
            let mut recorded = None;
            loop {
                self.kafka_round(&mut recorded).await.ok();
                self.mirrors.host.sleep(RETRY).await;
            }
        };
        tokio::select! {
            biased;
            done = Box::pin(self.insist_on_standstill()) => done,
            () = Box::pin(rounds) => Ok(()),
        }
    }

    async fn insist_on_standstill(&self) -> Result<(), Refusal> {
        let (host, name) = (&self.mirrors.host, self.source.link.name.clone());
        let (mut until, mut backlog) = (host.now() + DEADLINE, None);
        let why = loop {
            let Err(refusal) = self.take_all().await else {
                return Ok(());
            };
            let left = refusal.metadata.get(BACKLOG).cloned();
            if left.is_some() && left != backlog {
                (until, backlog) = (host.now() + DEADLINE, left);
            }
            if host.now() >= until {
                break refusal.message;
            }
            self.book
                .send_modify(|it| it.round_problem = Some(refusal.message));
            host.sleep(RETRY).await;
        };
        let failure = format!("the promotion has not ended within {DEADLINE:?}: {why}");
        tracing::warn!(link = name, failure, "a planned promotion is cancelled");
        let abandon = HandoverCommand::Abandon {
            name,
            attempt: self.source.attempt().unwrap_or_default(),
            failure,
        };
        self.mirrors.order_handover(abandon).await.map(drop)
    }

    /// Groups stop following with this, so their offsets have to stand still too.
    async fn take_all(&self) -> Result<(), Refusal> {
        let link = &self.source.link;
        let (before, mut still) = self.await_standstill(&link.patterns).await?;
        let (switched, _) = self.count_written_or_problem().await?;
        still.pairs.extend(switched);
        for group in &still.groups.groups {
            let old = before.groups.groups.iter().find(|it| it.name == group.name);
            let has_advanced = group.commits.iter().any(|commit| {
                old.is_none_or(|it| !it.commits.contains(commit))
                    && still
                        .pairs
                        .iter()
                        .any(|it| it.address.name() == commit.topic)
            });
            if has_advanced {
                return Err(waiting(format!(
                    "group {:?} still reads in Kafka",
                    group.name
                )));
            }
        }
        self.copy_groups(&still.groups, &still.pairs).await?;
        if let Some(group) = self.book.borrow().busy_groups.first() {
            return Err(busy(group));
        }
        tracing::info!(
            link = link.name,
            "Kafka stands still, and the link is promoted"
        );
        let command = LinkCommand::Promote {
            name: link.name.clone(),
            epoch: link.epoch,
            promotion: Promotion::Planned,
            incomplete: Vec::new(),
        };
        self.mirrors.order_link(command).await.map(drop)
    }

    /// Looks at the topics of some patterns twice. Refuses unless they are unchanged and copied.
    async fn await_standstill(
        &self,
        patterns: &[String],
    ) -> Result<(KafkaSnapshot, KafkaSnapshot), Refusal> {
        let before = self.snapshot(patterns).await?;
        self.mirrors.host.sleep(STILL_FOR).await;
        let now = self.snapshot(patterns).await?;
        let logs = |it: &KafkaSnapshot| Vec::from_iter(it.pairs.iter().map(|it| it.there.1));
        if logs(&before) != logs(&now) {
            return Err(waiting("Kafka's topics have changed".to_owned()));
        }
        let (facts, mut behind) = (self.mirrors.own_facts(&now.pairs).await, None);
        let mut backlog = 0_u64;
        for ((pair, old), new) in now.pairs.iter().zip(&before.ends).zip(&now.ends) {
            let place = || format!("partition {} of {}", pair.index, pair.address);
            if old.end != new.end {
                let (place, count) = (place(), old.end.until(new.end));
                return Err(waiting(format!(
                    "{place} is still written in Kafka: {count} records in {STILL_FOR:?}"
                )));
            }
            if new.stable < new.end {
                return Err(waiting(format!(
                    "{} has an open transaction in Kafka",
                    place()
                )));
            }
            let own = facts.get(&pair.here.1).filter(|it| it.followed.is_some());
            if own.is_none_or(|it| it.end != new.end || trail(it.followed).is_unswept) {
                let copied = own.map_or(new.first, |it| it.end);
                (backlog, behind) = (backlog.saturating_add(copied.until(new.end)), Some(place()));
            }
        }
        match behind {
            None => Ok((before, now)),
            Some(place) => {
                let status = self.mirrors.link_status(&self.source.link.name).await;
                let objects = status.into_iter().flatten().flat_map(|it| it.objects);
                let mut own = objects.filter(|it| place.ends_with(&it.address));
                let why = own.next().map(|it| it.problem).unwrap_or_default();
                let colon = if why.is_empty() { "" } else { ": " };
                let text = match backlog {
                    0 => format!("{place} is not ready{colon}{why}"),
                    _ => format!("{backlog} records are not copied yet, as in {place}{colon}{why}"),
                };
                Err(waiting(text).with(BACKLOG, backlog.to_string()))
            }
        }
    }

    async fn snapshot(&self, patterns: &[String]) -> Result<KafkaSnapshot, Refusal> {
        let described = self.source.describe().await;
        let mut offer = described.map_err(|it| waiting(it.message))?;
        let objects = &mut offer.objects;
        objects.retain(|it| link_matches(patterns, &it.object.declared.address));
        let mut halts = self.source.compare(&offer).await?;
        halts.retain(|address, _| link_matches(patterns, address));
        if let Some(halt) = halts.values().flatten().next() {
            return Err(invalid(&halt.text));
        }
        self.source.check_shown(&offer, patterns)?;
        let (view, mut pairs) = (self.mirrors.view(), Vec::new());
        for offered in &offer.objects {
            let (own, address) = (view.topology()?, &offered.object.declared.address);
            let shared = LogPair::all_of(&offered.object, own);
            if shared.len() < offered.object.logs.len() || !self.source.is_mirror(own, address) {
                return Err(waiting(format!(
                    "{address} has partitions that are not copied yet"
                )));
            }
            pairs.extend(shared);
        }
        let groups = self.source.client().await?.groups().await;
        let mut ends = Vec::new();
        for (found, pair) in self.kafka_ends(&pairs).await?.into_iter().zip(&pairs) {
            let (index, address) = (pair.index, &pair.address);
            let unknown = |why| waiting(format!("partition {index} of {address}: {why}"));
            ends.push(found.map_err(unknown)?);
        }
        Ok(KafkaSnapshot {
            pairs,
            ends,
            groups,
        })
    }
}

/// A refusal that a later attempt may not meet.
fn waiting(why: String) -> Refusal {
    Refusal::new(ErrorCode::InUse, why)
}
