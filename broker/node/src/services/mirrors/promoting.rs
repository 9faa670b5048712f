//! A planned promotion: stops the source step by step, copies the rest, and raises the epoch. After
//! any failure it begins again, and the source ignores the steps that it has taken. At a deadline,
//! or if the source cannot finish its work, it is cancelled.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::atomic::AtomicUsize;
use std::time::{Duration, Instant};

use futures::future::{join, try_join3};
use millrace_engine::catalogue::{
    HANDOVER_LEVEL, HandoverCommand, HandoverStage, LinkCommand, LinkStage,
};
use millrace_engine::group::GroupName;
use millrace_engine::mirror::{Demotion, MirrorFacts, Promotion};
use millrace_proto::v1::UncopiedState;
use millrace_types::{Address, ErrorCode, Offset, Refusal};

use super::draining::{Patience, SourcePause};
use super::driver::{LinkDriver, PAUSE};
use super::flushing::waiting_text;
use super::remote::RemoteSource;
use super::rounds::AppliedProgress;
use super::status::{left_behind, members};
use super::wire::{FlushFor, FlushOrder, NAMES_MAX, SourceCall, SourceSurvey};
use super::{invalid, uncopied};
use crate::base::refusals::not_yet;

const COMMITS: Patience = Patience::new(30, 60);
/// For open transactions, and for the first commit in a partition. Kafka's clients commit every
/// 5 s. Some never commit.
const FIRST_COMMITS: Patience = Patience::new(7, 60);
/// For members to hear that they are dismissed. Kafka's clients send a heartbeat every 3 s.
const DISMISSALS: Patience = Patience::new(7, 75);
/// How long a stopped source may have work that does not end. A full queue stays full there.
const UNFINISHED_MAX: Duration = Duration::from_secs(5);
/// The `reason` of a refusal for such work.
pub(super) const UNFINISHED: &str = "unfinished";
/// How long the copying of the backlog may stand still.
const BACKLOG_DEADLINE: Duration = Duration::from_secs(90);
/// How long the source may be stopped for an attempt, in part or whole.
const STOP_DEADLINE: Duration = Duration::from_secs(180);
/// Time for the publishes that the source has read from the connections that it closes.
const LAST_PUBLISHES: Duration = Duration::from_millis(500);
const LOOK_EVERY: Duration = Duration::from_millis(100);
const RECLAIMED: &str = "the source has ended this promotion with `link reclaim`";

/// The number of an attempt; `None` below `HANDOVER_LEVEL`.
pub(super) type AttemptNumber = Option<u64>;

impl RemoteSource {
    /// Refuses if the source would refuse a step, or could not finish its work. The permissions of
    /// objects that it does not show count too: only with them is it certain that these are
    /// deleted. Returns the consumers that neither cluster could serve afterwards.
    pub(super) async fn check_promotion(&self) -> Result<Option<UncopiedState>, Refusal> {
        let mut all = members(self.mirrors.view().topology()?, &self.link);
        all.retain(|it| self.link.matches(it));
        let (demoted, groups) = (self.demote(&all, None), self.check_groups());
        let ((), survey, ()) = try_join3(demoted, self.check_work(), groups).await?;
        Ok(uncopied::split_consumers(&self.link, &survey))
    }

    pub(super) async fn begin_promotion(&self) -> Result<(), Refusal> {
        if !self.mirrors.has_level(HANDOVER_LEVEL) {
            return self
                .set_stage(LinkStage::Copying, LinkStage::Promoting)
                .await;
        }
        let begin = HandoverCommand::Begin(self.link.name.clone());
        self.mirrors.order_handover(begin).await.map(drop)
    }

    pub(super) async fn set_stage(&self, from: LinkStage, to: LinkStage) -> Result<(), Refusal> {
        let name = self.link.name.clone();
        self.mirrors
            .order_link(LinkCommand::SetStage { name, from, to })
            .await
            .map(drop)
    }

    /// Lets the source serve again, and the link copy.
    pub(super) async fn cancel_promotion(&self) -> Result<(), Refusal> {
        let attempt = self.attempt();
        self.confirm(LinkStage::Cancelling).await?;
        if self
            .step(attempt, HandoverStage::Ended, &[])
            .await?
            .is_none()
        {
            self.call::<u64>(SourceCall::Reinstate).await?;
        }
        self.close(attempt, None).await?;
        self.set_stage(LinkStage::Cancelling, LinkStage::Copying)
            .await
    }

    /// Tells the source that the link is promoted, so that it sends its clients away.
    pub(super) async fn report_promotion(&self) -> Result<(), Refusal> {
        let attempt = self.attempt();
        let told = self.step(attempt, HandoverStage::Promoted, &[]).await;
        let told = told.map_err(|it| {
            let why = it.message;
            not_yet(format!("the source has not heard of the promotion: {why}"))
        })?;
        let failure = (told == Some(false)).then(|| format!("{RECLAIMED}, so both clusters serve"));
        self.close(attempt, failure).await
    }

    pub(super) fn attempt(&self) -> AttemptNumber {
        let view = self.mirrors.view();
        view.topology().ok()?.link_notes(&self.link.name)?.attempt
    }

    async fn close(&self, attempt: AttemptNumber, failure: Option<String>) -> Result<(), Refusal> {
        let Some(attempt) = attempt else {
            return Ok(());
        };
        let close = HandoverCommand::Close {
            name: self.link.name.clone(),
            attempt,
            failure,
        };
        self.mirrors.order_handover(close).await.map(drop)
    }

    /// False if the attempt has ended; `None` if one side knows no attempts.
    async fn step(
        &self,
        attempt: AttemptNumber,
        stage: HandoverStage,
        addresses: &[Address],
    ) -> Result<Option<bool>, Refusal> {
        let Some(attempt) = attempt else {
            return Ok(None);
        };
        let mut chunks = addresses.chunks(NAMES_MAX);
        let mut some = chunks.next().unwrap_or_default();
        loop {
            let call = SourceCall::Step(attempt, stage, some.to_vec());
            match (self.call_if_known::<bool>(call).await?, chunks.next()) {
                (Some(true), Some(next)) => some = next,
                (taken, _) => return Ok(taken),
            }
        }
    }

    /// Stops the source up to a stage. False if it does not know the stage.
    ///
    /// # Errors
    /// `REVISION_CONFLICT` if the attempt has ended.
    pub(super) async fn stop(
        &self,
        attempt: AttemptNumber,
        stage: HandoverStage,
        addresses: &[Address],
    ) -> Result<bool, Refusal> {
        match (
            self.step(attempt, stage, addresses).await?,
            stage.demotion(),
        ) {
            (Some(true), _) => Ok(true),
            (Some(false), _) => Err(Refusal::new(ErrorCode::RevisionConflict, RECLAIMED)),
            (None, Some(demotion)) if stage != HandoverStage::TopicsClosed => {
                self.confirm(LinkStage::Promoting).await?;
                self.demote(addresses, Some(demotion)).await.map(|()| true)
            }
            (None, _) => Ok(false),
        }
    }

    /// Keeps a driver that has been deposed from giving orders to the source.
    async fn confirm(&self, stage: LinkStage) -> Result<(), Refusal> {
        self.set_stage(stage, stage).await
    }

    async fn demote(&self, addresses: &[Address], stage: Option<Demotion>) -> Result<(), Refusal> {
        for some in addresses.chunks(NAMES_MAX) {
            self.call::<()>(SourceCall::Demote(some.to_vec(), stage))
                .await?;
        }
        Ok(())
    }

    /// Refuses while the source has work that does not end by itself.
    async fn check_work(&self) -> Result<SourceSurvey, Refusal> {
        let (flushed, survey) = join(self.flush(), self.survey()).await;
        flushed?;
        let survey = survey?;
        match survey.unfinished.first() {
            Some(queue) => Err(unfinished(format!(
                "{queue} has work at the source that does not end: dead letters whose target is \
                 missing or full, a purge, or a removed binding that still copies"
            ))),
            None => Ok(survey),
        }
    }

    pub(super) async fn survey(&self) -> Result<SourceSurvey, Refusal> {
        let survey = self.call_if_known(SourceCall::Survey).await?;
        Ok(survey.unwrap_or_default())
    }

    async fn flush(&self) -> Result<(), Refusal> {
        let order = FlushOrder::new(FlushFor::Promotion, BTreeSet::new());
        let (_, late) = self.flush_around(order).await?;
        late.first_key_value().map_or(Ok(()), |(target, messages)| {
            Err(unfinished(waiting_text(target, *messages)))
        })
    }
}

impl LinkDriver {
    /// Ends with the link promoted, or on its way back to copying.
    pub(super) async fn promote(&self) -> Result<(), Refusal> {
        let (attempt, host) = (self.source.attempt(), &self.mirrors.host);
        // The source serves until the backlog is here, however long that takes.
        let mut copying = pin!(self.insist(attempt, AttemptPhase::Backlog));
        let (mut ends, mut deadline) = (self.ends(), BACKLOG_DEADLINE);
        let mut outcome = loop {
            let (outcome, now) = (host.within(deadline, &mut copying).await, self.ends());
            if outcome.is_some() || now == ends {
                break outcome;
            }
            ends = now;
        };
        if outcome == Some(Ok(())) {
            let stopping = self.insist(attempt, AttemptPhase::Stop);
            deadline = STOP_DEADLINE;
            outcome = host.within(deadline, stopping).await;
        }
        let failure = match outcome {
            Some(Ok(())) => return Ok(()),
            Some(Err(failure)) => failure,
            None => {
                let why = self.book.borrow().round_problem.clone();
                let why = why.unwrap_or_else(|| "messages do not arrive".to_owned());
                format!("the promotion has not ended within {deadline:?}: {why}")
            }
        };
        let name = self.source.link.name.clone();
        tracing::warn!(link = name, failure, "a planned promotion is cancelled");
        let Some(attempt) = attempt else {
            let (from, to) = (LinkStage::Promoting, LinkStage::Cancelling);
            return self.source.set_stage(from, to).await;
        };
        let abandon = HandoverCommand::Abandon {
            name,
            attempt,
            failure,
        };
        self.mirrors.order_handover(abandon).await.map(drop)
    }

    /// How far the logs have come that have a backlog.
    fn ends(&self) -> Vec<Offset> {
        let book = self.book.borrow();
        let behind = book.logs.values().filter(|it| it.lag() > 0);
        behind.map(|it| it.end).collect()
    }

    /// Repeats a phase until it succeeds. The error says why the attempt has to end.
    async fn insist(&self, attempt: AttemptNumber, phase: AttemptPhase) -> Result<(), String> {
        let (mut has_stopped, mut unfinished_since) = (false, None);
        loop {
            let done = match phase {
                AttemptPhase::Backlog => self.copy_backlog(attempt).await,
                AttemptPhase::Stop => self.take_over(attempt, &mut has_stopped).await,
            };
            let (Err(refusal), now) = (done, self.mirrors.host.now()) else {
                return Ok(());
            };
            let is_unfinished = (refusal.metadata.get("reason")).is_some_and(|it| it == UNFINISHED);
            unfinished_since =
                (is_unfinished && has_stopped).then(|| unfinished_since.unwrap_or(now));
            let why = refusal.message;
            if why == RECLAIMED || unfinished_since.is_some_and(|it| now - it >= UNFINISHED_MAX) {
                return Err(why);
            }
            self.book.send_modify(|it| it.round_problem = Some(why));
            self.doubt.notify_one();
            self.mirrors.host.sleep(PAUSE).await;
        }
    }

    async fn copy_backlog(&self, attempt: AttemptNumber) -> Result<(), Refusal> {
        let announced = self.source.stop(attempt, HandoverStage::Announced, &[]);
        announced.await?;
        self.flush_source().await?;
        self.pass(|it| it.stable_end).await?;
        self.await_state().await
    }

    async fn take_over(
        &self,
        attempt: AttemptNumber,
        has_stopped: &mut bool,
    ) -> Result<(), Refusal> {
        self.copy_backlog(attempt).await?;
        if !self.book.borrow().busy_groups.is_empty() {
            self.round(&mut AppliedProgress::default()).await?;
        }
        let copied = self.copied()?;
        self.source.check_promotion().await?;
        // A pass misses a source that is rolled back if both ends are equal.
        let pairs = self.book.borrow().pairs();
        Box::pin(self.check_sources(&pairs)).await?;
        *has_stopped = true;
        self.stop_source(attempt, &copied).await?;
        let pairs = self.book.borrow().pairs();
        if self.round(&mut AppliedProgress::default()).await? {
            return Err(not_yet(
                "the source still has a transaction or waiting messages, or has lost a queue",
            ));
        }
        self.await_state().await?;
        Box::pin(self.copy_transactional_ids()).await?;
        Box::pin(self.copy_delayed_ids()).await?;
        Box::pin(self.finish_trims()).await;
        let serving = self
            .find(|_, it| !it.role.has_reached(Demotion::Stopped))
            .await?;
        if serving.is_some() || self.copied()? != copied || self.book.borrow().pairs() != pairs {
            return Err(not_yet(
                "the source's objects have changed during the promotion",
            ));
        }
        let link = &self.source.link;
        let mut incomplete = members(self.mirrors.view().topology()?, link);
        incomplete.retain(|it| copied.binary_search(it).is_err());
        tracing::info!(
            link = link.name,
            "the source has stopped, and the link is promoted"
        );
        let (name, epoch, promotion) = (link.name.clone(), link.epoch, Promotion::Planned);
        let command = LinkCommand::Promote {
            name,
            epoch,
            promotion,
            incomplete,
        };
        self.mirrors.order_link(command).await.map(drop)
    }

    async fn stop_source(&self, attempt: AttemptNumber, all: &[Address]) -> Result<(), Refusal> {
        let (source, mut pause) = (&self.source, SourcePause::new(self, attempt));
        Box::pin(pause.drain_source()).await?;
        // The workers may have left work that cannot end, and publishers are still served.
        source.check_work().await?;
        // Each step also stops the queues that were declared meanwhile.
        let close = |stage| async move { source.stop(attempt, stage, &self.copied()?).await };
        if close(HandoverStage::TopicsClosed).await? {
            Box::pin(self.stop_groups(attempt, pause)).await?;
            close(HandoverStage::Closed).await?;
            self.mirrors.host.sleep(LAST_PUBLISHES).await;
        }
        source.stop(attempt, HandoverStage::Sealed, all).await?;
        source.flush().await?;
        let is_busy =
            |_: &Address, it: &MirrorFacts| it.role.has_reached(Demotion::Sealed) && !it.is_drained;
        while let Some(busy) = self.find(is_busy).await? {
            let what = "dead letters, commits, transactions or removed bindings";
            self.wait(format!("{busy} still has {what} to finish at the source"))
                .await;
            source.check_work().await?;
        }
        source.flush().await?;
        source.stop(attempt, HandoverStage::Stopped, all).await?;
        Ok(())
    }

    /// Waits until the source's transactions and groups have committed, and dismisses the members.
    async fn stop_groups(
        &self,
        attempt: AttemptNumber,
        mut pause: SourcePause<'_>,
    ) -> Result<(), Refusal> {
        let (source, host) = (&self.source, &self.mirrors.host);
        let closed = host.now();
        while let Some(id) = source.open_transaction().await?
            && pause.may_wait(closed, FIRST_COMMITS).await?
        {
            let why = format!("the transaction of {} is open at the source", id.name());
            self.wait(why).await;
        }
        while let Some(group) = self.uncommitted_group(closed).await?
            && pause.may_wait(closed, COMMITS).await?
        {
            let why = format!("{group} has not committed the last records at the source");
            self.wait(why).await;
        }
        source.stop(attempt, HandoverStage::Dismissing, &[]).await?;
        let dismissed = host.now();
        while let Some((group, _)) = source.survey().await?.running.pop_first()
            && pause.may_wait(dismissed, DISMISSALS).await?
        {
            let why = format!("{group} still has members at the source");
            self.wait(why).await;
        }
        Ok(())
    }

    /// A group with members that is behind in a partition in which it can still commit.
    async fn uncommitted_group(&self, closed: Instant) -> Result<Option<GroupName>, Refusal> {
        let running = self.source.survey().await?.running;
        if running.is_empty() {
            return Ok(None);
        }
        let groups = self.source.group_pages(&AtomicUsize::new(0)).await?.groups;
        let (groups, pairs) = (BTreeMap::from_iter(groups), self.book.borrow().pairs());
        let mut facts = self.measure(&pairs).await?;
        facts.retain(|_, it| !it.role.has_reached(Demotion::Sealed) && it.messages > 0);
        let mut ends = BTreeMap::<&Address, Vec<(u32, Offset)>>::new();
        for pair in &pairs {
            let end = facts
                .get(&pair.there.1)
                .map(|it| (pair.index, it.stable_end));
            ends.entry(&*pair.address).or_default().extend(end);
        }
        let awaits_first = self.mirrors.host.now() < closed + FIRST_COMMITS.time;
        let is_behind = |group: &GroupName, topic: &Address| {
            let cursors = groups.get(group).and_then(|it| it.get(topic));
            ends.get(topic).into_iter().flatten().any(|(index, end)| {
                let cursor = cursors.and_then(|it| it.get(index));
                cursor.map_or(awaits_first, |it| it.offset < *end)
            })
        };
        let mut running = running.into_iter();
        let behind = running.find(|(group, topics)| topics.iter().any(|it| is_behind(group, it)));
        Ok(behind.map(|it| it.0))
    }

    /// All objects of the source, in order. Refuses if a promotion would lose or repeat anything.
    pub(super) fn copied(&self) -> Result<Vec<Address>, Refusal> {
        let (view, book) = (self.mirrors.view(), self.book.borrow());
        if let Some((_, text)) = left_behind(view.topology()?, &self.source.link, &book).pop() {
            return Err(invalid(text));
        }
        if let Some(halt) = book.first_halt() {
            return Err(invalid(&halt.text));
        }
        if let Some(text) = book.cautions.policy_problem() {
            return Err(invalid(text));
        }
        if let Some((_, text)) = book.stuck().pop_first() {
            return Err(unfinished(text));
        }
        if let Some(group) = book.busy_groups.first() {
            return Err(busy(group));
        }
        Ok(book
            .objects
            .iter()
            .flat_map(|it| it.keys().cloned())
            .collect())
    }

    /// An object with such a log at the source, or with one that it does not show.
    pub(super) async fn find(
        &self,
        is_such: impl Fn(&Address, &MirrorFacts) -> bool,
    ) -> Result<Option<Address>, Refusal> {
        let pairs = self.book.borrow().pairs();
        let facts = self.measure(&pairs).await?;
        let found = pairs.iter().find(|pair| {
            facts
                .get(&pair.there.1)
                .is_none_or(|it| is_such(&pair.address, it))
        });
        Ok(found.map(|it| Address::clone(&it.address)))
    }

    pub(super) async fn wait(&self, why: String) {
        self.book.send_modify(|book| book.round_problem = Some(why));
        self.mirrors.host.sleep(LOOK_EVERY).await;
    }
}

/// The two parts of an attempt, each with its own deadline.
#[derive(Clone, Copy)]
enum AttemptPhase {
    Backlog,
    Stop,
}

fn unfinished(text: String) -> Refusal {
    invalid(text).with("reason", UNFINISHED)
}

pub(super) fn busy(group: &str) -> Refusal {
    invalid(format!(
        "{group} has members in this cluster, so its offsets cannot be copied"
    ))
}
