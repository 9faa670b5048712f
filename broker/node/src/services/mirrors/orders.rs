//! The orders that people give to links, at any node. Each can be repeated, and one that is refused
//! for its content has changed nothing.

use std::sync::Arc;

use bytes::Bytes;
use millrace_engine::catalogue::{ClusterLink, LinkCommand, LinkStage, Topology, no_such_link};
use millrace_engine::exchange::DeclaredExchange;
use millrace_engine::mirror::{
    COPIES_LEVEL, CopyChange, CopyStep, MirrorChange, MirrorFault, Promotion,
};
use millrace_proto::v1;
use millrace_proto::v1::linked_object::State::{Copying, Promoted, SourceMissing};
use millrace_proto::v1::promote_link_request::Mode;
use millrace_types::{Address, ErrorCode, Refusal, ShardId, Wall};

use super::book::{LinkBook, ObjectHalts};
use super::diverged::check_keys_are_chosen;
use super::promoting::busy;
use super::remote::RemoteSource;
use super::status::{members, patterns, status};
use super::uncopied;
use super::wire::ObjectPage;
use super::{Mirrors, NEEDS, invalid};

impl Mirrors {
    pub(crate) async fn create_link(
        self: &Arc<Self>,
        asked: v1::CreateLinkRequest,
    ) -> Result<v1::LinkStatus, Refusal> {
        let spec = asked.spec.unwrap_or_default();
        let options = asked.options.unwrap_or_default();
        let known = self.find_link(&spec.name).await?;
        let (view, now) = (self.view(), self.time_of_day().wall);
        let source = self.source_of(ClusterLink {
            patterns: patterns(&spec),
            name: spec.name,
            address: spec.source,
            source_cluster: known
                .as_ref()
                .map(|it| it.source_cluster.clone())
                .unwrap_or_default(),
            epoch: known.as_ref().map_or(0, |it| it.epoch),
            stage: known.as_ref().map_or(LinkStage::Copying, |it| it.stage),
            synced_at: known.as_ref().map_or(now, |it| it.synced_at),
        });
        let (link, topology) = (&source.link, view.topology()?);
        if known.as_ref() != Some(link) && !matches!(link.stage, LinkStage::Promoted(_)) {
            topology.check_link(&link.name, &link.address, &link.patterns)?;
            let is_moving = matches!(link.stage, LinkStage::Promoting | LinkStage::Cancelling);
            if is_moving
                && known
                    .as_ref()
                    .is_some_and(|it| it.patterns != link.patterns)
            {
                return Err(promoting(&link.name));
            }
            let offer = match source.describe().await {
                // The mirrors of a deleted link can be promoted although their source is lost.
                Err(_) if known.is_none() && !members(topology, link).is_empty() => {
                    ObjectPage::default()
                }
                offer => offer?,
            };
            let halts = source.compare(&offer).await?;
            source.check_new_objects(&offer, &halts, known.as_ref())?;
            check_exchanges(&offer, link, topology)?;
            if source.is_kafka() {
                Box::pin(source.check_readable(&offer)).await?;
            }
            if asked.dry_run {
                return source.foreseen(offer, halts, options).await;
            }
            source.configure(options).await?;
            source.store(&offer.cluster).await?;
        } else if !asked.dry_run && !link.is_promoted() {
            source.configure(options).await?;
        }
        if asked.resume && !asked.dry_run && link.stage == LinkStage::Paused {
            source
                .set_stage(LinkStage::Paused, LinkStage::Copying)
                .await?;
        }
        self.one_link_status(&link.name).await
    }

    pub(crate) async fn delete_link(self: &Arc<Self>, name: &str) -> Result<bool, Refusal> {
        let Some(link) = self.find_link(name).await? else {
            return Ok(false);
        };
        if link.stage == LinkStage::Promoting {
            return Err(promoting(name));
        }
        // The driver ends with the link. A source that is lost must not prevent the deletion.
        let source = self.source_of(link);
        let told = match source.link.stage {
            _ if source.is_kafka() => Ok(()),
            LinkStage::Cancelling => source.cancel_promotion().await,
            LinkStage::Promoted(_) => source.report_promotion().await,
            _ => Ok(()),
        };
        if let Err(refusal) = told
            && refusal.code != ErrorCode::RevisionConflict
        {
            tracing::warn!(
                link = name,
                why = refusal.message,
                "the source of a deleted link may stay read-only; run `link reclaim` there"
            );
        }
        if !source.link.is_promoted() {
            self.abandon_copies(source.link.epoch).await?;
        }
        let delete = LinkCommand::Delete(name.to_owned());
        self.order_link(delete).await.map(|_| true)
    }

    /// Keeps the sessions that a link has copied from sending their wills when it is deleted.
    /// They and its groups stay known as copies, so that the next link follows their deletion.
    async fn abandon_copies(&self, epoch: u64) -> Result<(), Refusal> {
        if !self.has_level(COPIES_LEVEL) {
            return Ok(());
        }
        let (pass, step) = (0, CopyStep::Abandon);
        let change = MirrorChange::Copy(CopyChange { epoch, pass, step });
        for shard in (1..=self.disk.data_dir.data_shards()).map(ShardId::new) {
            let order = || self.order(shard, change.clone().into(), Bytes::new());
            match self.soon(shard, self.awaiting_leader(order)).await {
                // A shard that has not heard of the link has no copies.
                Err(refusal) if refusal.code != ErrorCode::RevisionConflict => return Err(refusal),
                _ => {}
            }
        }
        Ok(())
    }

    pub(crate) async fn promote_link(
        self: &Arc<Self>,
        asked: v1::PromoteLinkRequest,
    ) -> Result<v1::LinkStatus, Refusal> {
        let name = &asked.name;
        let link = self.find_link(name).await?;
        let link = link.ok_or_else(|| no_such_link(name))?;
        if !asked.topics.is_empty() {
            Box::pin(self.switch_topics(link, &asked)).await?;
            return self.one_link_status(name).await;
        }
        self.promote_whole(self.source_of(link), &asked).await
    }

    async fn promote_whole(
        &self,
        source: RemoteSource,
        asked: &v1::PromoteLinkRequest,
    ) -> Result<v1::LinkStatus, Refusal> {
        let name = &asked.name;
        let (stage, mut before) = (source.link.stage, self.one_link_status(name).await?);
        // The operator repeats a forced promotion for as long as its resource asks for one.
        if asked.dry_run || asked.mode() == Mode::Planned {
            check_still_served(self.view().topology()?, &source.link)?;
        }
        let next = match (asked.mode(), stage) {
            (Mode::Unspecified, _) => return Err(invalid("mode is not set").with("field", "mode")),
            (Mode::Cancel, LinkStage::Promoted(_)) => {
                let text = format!("link {name} is promoted; the way back is a link at its source");
                return Err(invalid(text));
            }
            (Mode::Cancel, LinkStage::Promoting) => LinkStage::Cancelling,
            (Mode::Cancel, _)
            | (_, LinkStage::Promoted(_))
            | (Mode::Planned, LinkStage::Promoting) => stage,
            (Mode::Forced, _) => LinkStage::Promoted(Promotion::Forced),
            (Mode::Planned, LinkStage::Paused) => return Err(invalid(before.problem)),
            (Mode::Planned, LinkStage::Cancelling) => return Err(promoting(name)),
            (Mode::Planned, LinkStage::Copying) => {
                check_complete(&before)?;
                if source.is_kafka() {
                    source.check_shown(&source.describe().await?, &source.link.patterns)?;
                } else {
                    before.uncopied.extend(source.check_promotion().await?);
                    source.check_policies().await?;
                }
                LinkStage::Promoting
            }
        };
        if asked.dry_run || next == stage {
            return Ok(before);
        }
        let LinkStage::Promoted(promotion) = next else {
            match next {
                LinkStage::Promoting => source.begin_promotion().await?,
                _ => source.set_stage(stage, next).await?,
            }
            return self.one_link_status(name).await;
        };
        let (epoch, incomplete, lag_messages) =
            (source.link.epoch, Vec::new(), before.lag_messages);
        let command = LinkCommand::Promote {
            name: name.clone(),
            epoch,
            promotion,
            incomplete,
        };
        let revision = self.order_link(command).await?;
        let lag_seconds = before.lag.map(|it| it.seconds);
        tracing::warn!(
            link = name,
            lag_messages,
            lag_seconds,
            "a link is promoted by force"
        );
        // A shard without a leader follows later, and the stage says so.
        self.await_roles(revision).await.ok();
        Ok(v1::LinkStatus {
            lag_messages,
            ..self.one_link_status(name).await?
        })
    }

    pub(crate) async fn discard_link(
        self: &Arc<Self>,
        asked: v1::DiscardLinkRequest,
    ) -> Result<v1::LinkStatus, Refusal> {
        let name = &asked.name;
        let link = self.find_link(name).await?;
        let source = self.source_of(link.ok_or_else(|| no_such_link(name))?);
        if source.link.stage != LinkStage::Copying {
            return Err(invalid(format!(
                "link {name} is not copying; nothing was discarded"
            )));
        }
        let offer = source.describe().await?;
        let (mut halts, mut chosen) = (source.compare(&offer).await?, Vec::new());
        for text in &asked.addresses {
            let address = text.parse::<Address>().ok();
            let is_builtin = address
                .as_ref()
                .and_then(DeclaredExchange::builtin)
                .is_some();
            match address.and_then(|it| halts.get_key_value(&it)) {
                None if is_builtin => {}
                None => {
                    return Err(invalid(format!(
                        "the source of link {name} has no {text:?}"
                    )));
                }
                Some((_, Some(halt))) if halt.fault.is_none() => return Err(invalid(&halt.text)),
                Some((address, halt)) => chosen.extend(halt.as_ref().map(|_| address.clone())),
            }
        }
        chosen.sort();
        check_keys_are_chosen(&halts, &chosen)?;
        if asked.copy_anew {
            for exchange in &chosen {
                if self.view().topology()?.exchange(exchange).is_some() {
                    Box::pin(source.discard_held(exchange, &offer)).await?;
                    halts.insert(exchange.clone(), None);
                }
            }
            for offered in offer.objects.into_iter().rev() {
                let address = offered.object.declared.address.clone();
                if chosen.binary_search(&address).is_ok() {
                    Box::pin(source.copy_anew(Box::new(offered.object))).await?;
                    tracing::warn!(%address, "messages are discarded, and the source's are copied");
                    halts.insert(address, None);
                }
            }
        } else {
            Box::pin(source.stop_to_save(&chosen, &offer.cluster)).await?;
            // The caller saves what this says, so it has to be from after the stop.
            halts = source.compare(&offer).await?;
        }
        let book = LinkBook {
            objects: Some(halts),
            ..LinkBook::default()
        };
        Ok(status(self.view().topology()?, &source.link, &book, self))
    }

    pub(crate) async fn reclaim_demoted(&self, spec: v1::LinkSpec) -> Result<u64, Refusal> {
        self.reclaim(&patterns(&spec)).await
    }

    async fn find_link(&self, name: &str) -> Result<Option<ClusterLink>, Refusal> {
        self.check_serving()?;
        self.await_level(Some(NEEDS)).await?;
        Ok(self.current_view().await?.topology()?.link(name).cloned())
    }

    fn source_of(self: &Arc<Self>, link: ClusterLink) -> RemoteSource {
        RemoteSource::new(self, link)
    }

    async fn one_link_status(&self, name: &str) -> Result<v1::LinkStatus, Refusal> {
        self.link_status(name)
            .await?
            .pop()
            .ok_or_else(|| no_such_link(name))
    }
}

impl RemoteSource {
    /// Refuses objects that cannot be copied. On the way back from a promotion, and among earlier
    /// mirrors, they are expected: the link is stored, and waits for the order to discard.
    fn check_new_objects(
        &self,
        offer: &ObjectPage,
        halts: &ObjectHalts,
        known: Option<&ClusterLink>,
    ) -> Result<(), Refusal> {
        let is_way_back = self.is_way_back(offer);
        let new = halts
            .iter()
            .filter(|(address, _)| DeclaredExchange::builtin(address).is_none())
            .filter(|(address, _)| known.is_none_or(|it| !it.matches(address)));
        for halt in new.filter_map(|(_, halt)| halt.as_ref()) {
            let code = match halt.fault {
                None => ErrorCode::InvalidArgument,
                Some(MirrorFault::Diverged(_)) if !is_way_back => ErrorCode::NotEmpty,
                Some(_) => continue,
            };
            return Err(Refusal::new(
                code,
                format!("{}; nothing was changed", halt.text),
            ));
        }
        Ok(())
    }

    /// The status of a link that is not stored.
    async fn foreseen(
        &self,
        offer: ObjectPage,
        halts: ObjectHalts,
        options: v1::LinkOptions,
    ) -> Result<v1::LinkStatus, Refusal> {
        let book = LinkBook {
            objects: Some(halts),
            cautions: self.cautions(&offer).await?,
            state: match self.is_kafka() {
                true => Default::default(),
                false => self.foreseen_state().await?,
            },
            ..LinkBook::default()
        };
        let view = self.mirrors.view();
        Ok(v1::LinkStatus {
            source_cluster_id: offer.cluster,
            options: Some(uncopied::encoded(self.wanted(options)?)),
            ..status(view.topology()?, &self.link, &book, &self.mirrors)
        })
    }

    async fn check_policies(&self) -> Result<(), Refusal> {
        let problem = self
            .cautions(&self.describe().await?)
            .await?
            .policy_problem();
        problem.map_or(Ok(()), |text| Err(invalid(text)))
    }

    async fn store(&self, cluster: &str) -> Result<(), Refusal> {
        let ClusterLink {
            name,
            address,
            patterns,
            ..
        } = self.link.clone();
        self.mirrors
            .order_link(LinkCommand::Put {
                name,
                address,
                patterns,
            })
            .await?;
        tracing::info!(link = self.link.name, cluster, "a link is stored");
        if !cluster.is_empty() {
            self.record(cluster, Wall::default())
                .await
                .map_err(Refusal::unknown)?;
        }
        Ok(())
    }
}

/// Refuses new copies that would lack bindings. A running link copies such objects all the same,
/// since their messages matter more.
fn check_exchanges(offer: &ObjectPage, link: &ClusterLink, here: &Topology) -> Result<(), Refusal> {
    for object in offer.objects.iter().map(|it| &it.object) {
        let address = &object.declared.address;
        if here.role(address).is_none()
            && let Some(lacking) = object.lacks(link, here).first()
        {
            return Err(invalid(format!(
                "{address} needs {lacking}, which the link's patterns leave out; nothing was \
                 changed"
            )));
        }
    }
    Ok(())
}

/// Refuses to confirm a promotion whose objects have gone back to the link's source.
fn check_still_served(topology: &Topology, link: &ClusterLink) -> Result<(), Refusal> {
    let mut roles = topology
        .roles()
        .filter(|it| link.is_promoted() && link.matches(it.0));
    let gone = roles.find(|(_, role)| {
        let is_copy = role.mirror().is_some_and(|it| !it.link.is_empty());
        is_copy || role.demoted.is_some()
    });
    gone.map_or(Ok(()), |(address, _)| {
        Err(invalid(format!(
            "link {} was promoted, but {address} is read-only here again; delete the link, and \
             create it anew",
            link.name
        )))
    })
}

/// Refuses if a planned promotion would wait for a person.
fn check_complete(status: &v1::LinkStatus) -> Result<(), Refusal> {
    match status
        .objects
        .iter()
        .find(|it| it.stuck || !matches!(it.state(), Copying | Promoted | SourceMissing))
    {
        Some(stopped) => Err(invalid(&stopped.problem)),
        None => status
            .busy_groups
            .first()
            .map_or(Ok(()), |group| Err(busy(group))),
    }
}

fn promoting(name: &str) -> Refusal {
    let text = format!("link {name} is in a planned promotion, which has to end or be cancelled");
    Refusal::new(ErrorCode::InUse, text)
}
