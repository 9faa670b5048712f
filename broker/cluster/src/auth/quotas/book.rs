//! What this node knows of each namespace: its limits and what it uses. Decides by that, and does
//! not wait for anything.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::{Duration, Instant};

use millrace_node::{ClientUsage, NodeUsage};
use millrace_types::{ErrorCode, Refusal, ShardId};

use super::gauge::{Gauge, Knowledge};
use super::limits::{NamespaceQuotas, QuotaLimits};
use super::rate::PublishRate;
use crate::base::amount::Amount;

/// How long the copies of a new binding count before a measurement has to show them.
const EXPECTED_FOR: Duration = Duration::from_secs(10);

/// Workers may exceed the quota of bytes by the quota divided by this number.
const WORKERS_RESERVE_PARTS: u64 = 8;

/// A decision, or `None` if it needs a new measurement.
pub(super) type Verdict<T = ()> = Option<Result<T, Refusal>>;

/// The limits of all namespaces, and what they use.
#[derive(Debug, Default)]
pub(super) struct QuotaBook {
    quotas: NamespaceQuotas,
    accounts: HashMap<String, Account>,
    /// Open connections of clients at this node by their numbers, each with its namespace once a
    /// call has proven a ServiceAccount.
    connections: HashMap<u64, Option<String>>,
    /// Size of the messages of each namespace by shard, as the leaders have reported it last. A
    /// shard without a leader keeps its report.
    kept: BTreeMap<ShardId, Vec<(String, u64)>>,
    /// Number of nodes that have answered last, with this one.
    nodes: u64,
    /// Whether the limits have changed since the last call of `take_changed`.
    is_changed: bool,
}

/// What one namespace uses.
#[derive(Debug)]
struct Account {
    bytes: Gauge,
    /// Upper bound of the bytes that the latest bindings at this node copy, and when it lapses.
    expected: (u64, Instant),
    rate: PublishRate,
    connections: Gauge,
    /// Connections at this node.
    connections_here: u64,
}

/// The limits of a namespace and what it uses in the whole cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NamespaceUse {
    /// Name of the namespace.
    pub namespace: String,
    /// The limits that hold for it.
    pub limits: QuotaLimits,
    /// Size of the messages that its queues, topics and sessions keep, in bytes.
    pub bytes: u64,
    /// Messages that clients send to its queues and topics in a second, including refused ones.
    pub messages_per_second: u64,
    /// Open connections of its ServiceAccounts.
    pub connections: u64,
}

impl NamespaceUse {
    /// What is limited, with what is used and the limit.
    pub fn levels(&self) -> impl Iterator<Item = (&'static str, u64, u64)> {
        let all = [
            ("bytes", self.bytes, self.limits.bytes),
            (
                "messages_per_second",
                self.messages_per_second,
                self.limits.messages_per_second,
            ),
            ("connections", self.connections, self.limits.connections),
        ];
        let limited = all.into_iter();
        limited.filter_map(|(what, used, limit)| Some((what, used, limit?)))
    }

    /// The largest part of a limit that is used, in thousandths.
    fn fullness(&self) -> u128 {
        let parts = self.levels();
        let parts =
            parts.map(|(_, used, limit)| u128::from(used) * 1000 / u128::from(limit.max(1)));
        parts.max().unwrap_or(0)
    }
}

impl Account {
    fn new(now: Instant) -> Self {
        Self {
            bytes: Gauge::default(),
            expected: (0, now),
            rate: PublishRate::new(now),
            connections: Gauge::default(),
            connections_here: 0,
        }
    }

    fn is_unused(&mut self, now: Instant) -> bool {
        let is_empty = self.bytes.used() == 0 && self.expected(now) == 0;
        is_empty && self.connections.used() == 0 && self.rate.is_idle(now)
    }

    fn expected(&self, now: Instant) -> u64 {
        let (bytes, until) = self.expected;
        if now < until { bytes } else { 0 }
    }
}

impl QuotaBook {
    /// Sets the limits of all namespaces.
    pub(super) fn replace(&mut self, quotas: NamespaceQuotas, now: Instant) {
        self.is_changed |= self.quotas != quotas;
        self.quotas = quotas;
        for account in self.accounts.values_mut() {
            account.rate.forgive(now);
        }
    }

    /// Whether no namespace has a limit.
    pub(super) fn is_without_limits(&self) -> bool {
        self.quotas.is_empty()
    }

    /// Whether the limits have changed since the last call.
    pub(super) const fn take_changed(&mut self) -> bool {
        std::mem::replace(&mut self.is_changed, false)
    }

    /// The account of a namespace. Exists from now on.
    fn account(&mut self, namespace: &str, now: Instant) -> &mut Account {
        // This is called for each publish, so the name is copied only once.
        if !self.accounts.contains_key(namespace) {
            let account = Account::new(now);
            self.accounts.insert(namespace.to_owned(), account);
        }
        let account = self.accounts.get_mut(namespace);
        account.expect("it was added if it was missing")
    }

    /// Decides about the bytes and the rate of a publish, and returns how long it has to wait for
    /// its turn. The bytes of a refused publish do not count.
    pub(super) fn charge(
        &mut self,
        namespace: &str,
        amount: Amount,
        known: Knowledge,
        (now, wait_max): (Instant, Duration),
    ) -> Verdict<Duration> {
        if let Err(refusal) = self.keep(namespace, amount.bytes, known)? {
            return Some(Err(refusal));
        }
        let paced = self.pace(namespace, amount.messages.into(), (now, wait_max));
        // Without a limit, `keep` has counted nothing.
        if paced.is_err() && self.quotas.of(namespace).bytes.is_some() {
            self.account(namespace, now).bytes.release(amount.bytes);
        }
        Some(paced)
    }

    /// Messages a second that a namespace may publish.
    pub(super) fn rate_limit(&self, namespace: &str) -> Option<u64> {
        self.quotas.of(namespace).messages_per_second
    }

    /// Whether a namespace has a limit for what it keeps.
    pub(super) fn limits_bytes(&self, namespace: &str) -> bool {
        self.quotas.of(namespace).bytes.is_some()
    }

    /// Decides about bindings that copy at most these sizes. A filter may select much less, so the
    /// largest need not fit, and a namespace below its limit can always make one binding.
    pub(super) fn expect(
        &mut self,
        namespace: &str,
        sizes: &[u64],
        now: Instant,
    ) -> Result<(), Refusal> {
        let limit = self.quotas.of(namespace).bytes;
        let largest = sizes.iter().copied().max().filter(|bytes| *bytes > 0);
        let (Some(limit), Some(largest)) = (limit, largest) else {
            return Ok(());
        };
        let account = self.account(namespace, now);
        let earlier = account.expected(now);
        let expected = earlier + sizes.iter().sum::<u64>();
        let used = account.bytes.used() + expected - largest;
        if used <= limit {
            account.expected = (expected, now + EXPECTED_FOR);
            return Ok(());
        }
        let text = format!(
            "with what new bindings may copy, namespace {namespace} would keep {used} bytes, and \
             its quota is {limit}: bind fewer queues at a time, start them now, or raise the quota"
        );
        let refusal = exceeded(text, namespace, ("bytes", used, limit));
        let wait = account
            .expected
            .1
            .saturating_duration_since(now)
            .as_millis();
        Err(match used - earlier <= limit {
            true => refusal.retry_after_millis(u64::try_from(wait).unwrap_or(u64::MAX)),
            false => refusal,
        })
    }

    /// Decides whether a namespace may keep more bytes.
    pub(super) fn keep(&mut self, namespace: &str, bytes: u64, known: Knowledge) -> Verdict {
        self.keep_within(namespace, bytes, known, |limit| limit)
    }

    /// Counts copies from other namespaces, and returns how many more bytes this node may copy.
    pub(super) fn count_copies(&mut self, namespace: &str, bytes: u64) -> Option<u64> {
        let (limit, nodes) = (self.quotas.for_copies(namespace)?, self.nodes);
        let gauge = &mut self.account(namespace, Instant::now()).bytes;
        gauge.add(bytes);
        Some(gauge.share_left(limit, nodes))
    }

    /// As `keep`, for the results of a worker. They may exceed the limit a little, so that a
    /// backlog with which publishers have filled the namespace can move on.
    pub(super) fn keep_results(
        &mut self,
        namespace: &str,
        bytes: u64,
        known: Knowledge,
    ) -> Verdict {
        let bound = |limit: u64| limit.saturating_add(limit / WORKERS_RESERVE_PARTS);
        self.keep_within(namespace, bytes, known, bound)
    }

    /// As `keep`, for temporary queues. They get half of the reserve, and commits the rest.
    pub(super) fn keep_extra(&mut self, namespace: &str, bytes: u64, known: Knowledge) -> Verdict {
        let bound = |limit: u64| limit.saturating_add(limit / WORKERS_RESERVE_PARTS / 2);
        self.keep_within(namespace, bytes, known, bound)
    }

    /// How many more bytes a namespace may keep.
    pub(super) fn bytes_left(&self, namespace: &str) -> Option<u64> {
        let used = self.accounts.get(namespace).map_or(0, |it| it.bytes.used());
        Some(self.quotas.of(namespace).bytes?.saturating_sub(used))
    }

    fn keep_within(
        &mut self,
        namespace: &str,
        bytes: u64,
        known: Knowledge,
        bound: fn(u64) -> u64,
    ) -> Verdict {
        let (limit, nodes) = (self.quotas.of(namespace).bytes, self.nodes);
        let Some(limit) = limit else {
            return Some(Ok(()));
        };
        let account = self.account(namespace, Instant::now());
        let admitted = account.bytes.admit(bytes, bound(limit), (nodes, known))?;
        Some(admitted.map_err(|used| {
            let text = format!(
                "the queues, topics and sessions of namespace {namespace} keep {used} bytes, and \
                 its quota is {limit}: consume or delete messages, or raise the quota"
            );
            exceeded(text, namespace, ("bytes", used, limit)).with("requested", bytes.to_string())
        }))
    }

    /// Decides whether clients may publish messages to a namespace, and how long they have to wait
    /// for their turn. That is at most `wait_max`.
    pub(super) fn pace(
        &mut self,
        namespace: &str,
        messages: u64,
        (now, wait_max): (Instant, Duration),
    ) -> Result<Duration, Refusal> {
        let Some(limit) = self.quotas.of(namespace).messages_per_second else {
            return Ok(Duration::ZERO);
        };
        let rate = &mut self.account(namespace, now).rate;
        let admitted = rate.admit(messages, limit, (now, wait_max));
        admitted.map_err(|wait| {
            let used = rate.everywhere(now);
            let text = format!(
                "clients send {used} messages a second to namespace {namespace}, and its quota is \
                 {limit}: publish slower, or raise the quota"
            );
            let wait = u64::try_from(wait.as_millis()).unwrap_or(u64::MAX);
            exceeded(text, namespace, ("messages_per_second", used, limit)).retry_after_millis(wait)
        })
    }

    /// Counts a connection for no namespace yet.
    pub(super) fn open(&mut self, id: u64) {
        self.connections.insert(id, None);
    }

    /// Decides whether a connection may be one of a namespace. One that has ended always may.
    pub(super) fn enter(&mut self, id: u64, namespace: &str, known: Knowledge) -> Verdict {
        match self.connections.get(&id) {
            Some(None) => {}
            Some(Some(_)) | None => return Some(Ok(())),
        }
        let (limit, nodes) = (self.quotas.of(namespace).connections, self.nodes);
        let account = self.account(namespace, Instant::now());
        match limit {
            None => account.connections.add(1),
            Some(limit) => {
                if let Err(used) = account.connections.admit(1, limit, (nodes, known))? {
                    let text = format!(
                        "the ServiceAccounts of namespace {namespace} have {used} connections, \
                         and its quota is {limit}: close some, or raise the quota"
                    );
                    let level = ("connections", used, limit);
                    return Some(Err(exceeded(text, namespace, level)));
                }
            }
        }
        account.connections_here += 1;
        self.connections.insert(id, Some(namespace.to_owned()));
        Some(Ok(()))
    }

    /// Forgets a connection that has ended.
    pub(super) fn close(&mut self, id: u64) {
        let namespace = self.connections.remove(&id).flatten();
        let account = namespace.and_then(|namespace| self.accounts.get_mut(&namespace));
        if let Some(account) = account {
            account.connections_here = account.connections_here.saturating_sub(1);
            account.connections.release(1);
        }
    }

    /// What clients do at this node.
    pub(super) fn clients(&mut self, now: Instant) -> Vec<ClientUsage> {
        let clients = self.accounts.iter_mut().map(|(name, account)| ClientUsage {
            namespace: name.clone(),
            messages_per_second: account.rate.here(now),
            connections: account.connections_here,
        });
        clients
            .filter(|usage| usage.messages_per_second > 0 || usage.connections > 0)
            .collect()
    }

    /// Takes over a measurement: the report of this node, and those of all others that answered.
    pub(super) fn measured(&mut self, own: NodeUsage, others: Vec<NodeUsage>, now: Instant) {
        self.nodes = others.len() as u64 + 1;
        self.kept.extend(own.kept);
        let (mut rates, mut connections) = (HashMap::new(), HashMap::new());
        for report in others {
            self.kept.extend(report.kept);
            for client in report.clients {
                *rates.entry(client.namespace.clone()).or_insert(0) += client.messages_per_second;
                *connections.entry(client.namespace).or_insert(0) += client.connections;
            }
        }
        let mut bytes: HashMap<String, u64> = HashMap::new();
        for (namespace, size) in self.kept.values().flatten() {
            match bytes.get_mut(namespace) {
                Some(sum) => *sum += size,
                None => {
                    bytes.insert(namespace.clone(), *size);
                }
            }
        }
        for name in bytes.keys().chain(rates.keys()) {
            self.account(name, now);
        }
        for (name, account) in &mut self.accounts {
            let of = |figures: &HashMap<String, u64>| figures.get(name).copied().unwrap_or(0);
            account.bytes.set(of(&bytes));
            account.rate.set_elsewhere(of(&rates));
            let connections = account.connections_here + of(&connections);
            account.connections.set(connections);
        }
        self.accounts.retain(|_, account| !account.is_unused(now));
    }

    /// The namespaces that have a quota of their own, but no queue or topic.
    pub(super) fn unknown(&self, known: &BTreeSet<&str>) -> Vec<String> {
        let names = self.quotas.names().filter(|name| !known.contains(name));
        names.map(str::to_owned).collect()
    }

    /// What each namespace uses, the fullest first. Namespaces that use nothing are left out,
    /// unless they have a quota of their own.
    pub(super) fn uses(&mut self, now: Instant) -> Vec<NamespaceUse> {
        let named: Vec<String> = self.quotas.names().map(str::to_owned).collect();
        for name in &named {
            self.account(name, now);
        }
        let accounts = self.accounts.iter_mut();
        let uses = accounts.map(|(name, account)| NamespaceUse {
            namespace: name.clone(),
            limits: self.quotas.of(name),
            bytes: account.bytes.used(),
            messages_per_second: account.rate.everywhere(now),
            connections: account.connections.used(),
        });
        let mut uses: Vec<_> = uses.filter(|one| one.levels().next().is_some()).collect();
        uses.sort_by(|one, other| {
            let fullest = other.fullness().cmp(&one.fullness());
            fullest.then_with(|| one.namespace.cmp(&other.namespace))
        });
        uses
    }
}

fn exceeded(text: String, namespace: &str, (what, used, limit): (&str, u64, u64)) -> Refusal {
    Refusal::new(ErrorCode::QuotaExceeded, text)
        .with("namespace", namespace)
        .with("what", what)
        .with("limit", limit.to_string())
        .with("actual", used.to_string())
}

#[cfg(test)]
mod tests {
    use super::super::rate::WAIT_MAX;
    use super::*;

    const LIMITS: QuotaLimits = QuotaLimits {
        bytes: Some(100),
        messages_per_second: Some(10),
        connections: Some(2),
    };

    fn book() -> QuotaBook {
        let mut book = QuotaBook::default();
        book.replace(NamespaceQuotas::new(LIMITS, []), Instant::now());
        book
    }

    fn report(shard: u32, bytes: u64) -> NodeUsage {
        NodeUsage {
            kept: vec![(ShardId::new(shard), vec![("shop".to_owned(), bytes)])],
            clients: Vec::new(),
        }
    }

    fn refusal(verdict: Verdict) -> Refusal {
        verdict.expect("it is decided").unwrap_err()
    }

    #[test]
    fn a_shard_whose_leader_moves_is_counted_once_and_never_forgotten() {
        let (mut book, now) = (book(), Instant::now());
        book.measured(report(1, 60), vec![report(2, 30)], now);
        assert_eq!(book.uses(now)[0].bytes, 90);
        assert_eq!(book.bytes_left("shop"), Some(10));
        // Its leader is gone, and then both the old and the new leader report it.
        book.measured(report(1, 60), Vec::new(), now);
        assert_eq!(book.uses(now)[0].bytes, 90);
        book.measured(report(2, 40), vec![report(2, 40), report(1, 60)], now);
        assert_eq!(book.uses(now)[0].bytes, 100);

        let refused = refusal(book.keep("shop", 1, Knowledge::Fresh));
        assert_eq!(refused.code, ErrorCode::QuotaExceeded);
        assert_eq!(refused.retry_after_ms, None);
        for (key, value) in [("namespace", "shop"), ("limit", "100"), ("actual", "100")] {
            assert_eq!(refused.metadata[key], value);
        }
        assert_eq!(book.keep("other", 1, Knowledge::Fresh), Some(Ok(())));
    }

    #[test]
    fn the_copies_of_new_bindings_count_before_they_are_measured() {
        let (mut book, now) = (book(), Instant::now());
        book.measured(report(1, 40), Vec::new(), now);
        let too_many = book.expect("shop", &[40; 3], now).unwrap_err();
        assert_eq!(too_many.retry_after_ms, None);
        assert_eq!(book.expect("shop", &[40; 2], now), Ok(()));

        book.measured(report(1, 40), Vec::new(), now);
        let too_soon = book.expect("shop", &[40], now).unwrap_err();
        assert_eq!(too_soon.retry_after_ms, Some(10_000));
        assert_eq!(book.expect("shop", &[0], now), Ok(()));
        assert_eq!(book.expect("shop", &[40], now + EXPECTED_FOR), Ok(()));
    }

    #[test]
    fn a_namespace_that_publishes_too_fast_learns_when_to_go_on() {
        let (mut book, now) = (book(), Instant::now());
        let turn = (now, WAIT_MAX);
        assert_eq!(book.pace("shop", 100, turn), Ok(Duration::ZERO));
        let refused = book.pace("shop", 1, turn).unwrap_err();
        assert_eq!(refused.retry_after_ms, Some(9_000));
        assert_eq!(refused.metadata["what"], "messages_per_second");
        assert_eq!(book.pace("other", 1, turn), Ok(Duration::ZERO));

        book.replace(NamespaceQuotas::default(), now);
        assert_eq!(book.pace("shop", 1, turn), Ok(Duration::ZERO));
    }

    #[test]
    fn a_publish_that_is_refused_for_its_rate_uses_no_bytes() {
        for (bytes, used) in [(Some(100), 50), (None, 20)] {
            let (mut book, now) = (QuotaBook::default(), Instant::now());
            let limits = QuotaLimits { bytes, ..LIMITS };
            book.replace(NamespaceQuotas::new(limits, []), now);
            book.measured(report(1, 20), Vec::new(), now);
            let amount = Amount {
                messages: 100,
                bytes: 30,
            };
            let mut charge = || book.charge("shop", amount, Knowledge::Fresh, (now, WAIT_MAX));
            assert_eq!(charge(), Some(Ok(Duration::ZERO)));
            for _ in 0..3 {
                let refused = charge().unwrap().unwrap_err();
                assert_eq!(refused.metadata["what"], "messages_per_second");
            }
            assert_eq!(book.uses(now)[0].bytes, used, "{bytes:?}");
        }
    }

    #[test]
    fn a_connection_counts_once_and_until_it_ends() {
        let (mut book, now) = (book(), Instant::now());
        let enter = |book: &mut QuotaBook, id| book.enter(id, "shop", Knowledge::Fresh);
        (1..=3).for_each(|id| book.open(id));
        for id in [1, 1, 2, 2] {
            assert_eq!(enter(&mut book, id), Some(Ok(())));
        }
        assert_eq!(refusal(enter(&mut book, 3)).metadata["actual"], "2");
        // A connection that has ended.
        assert_eq!(enter(&mut book, 4), Some(Ok(())));

        book.close(1);
        assert_eq!(enter(&mut book, 3), Some(Ok(())));
        let elsewhere = ClientUsage {
            namespace: "shop".to_owned(),
            connections: 5,
            ..ClientUsage::default()
        };
        let others = NodeUsage {
            clients: vec![elsewhere],
            ..NodeUsage::default()
        };
        book.measured(NodeUsage::default(), vec![others], now);
        assert_eq!(book.uses(now)[0].connections, 7);
        assert_eq!(book.clients(now)[0].connections, 2);
    }

    #[test]
    fn the_fullest_namespace_comes_first_and_unused_ones_are_forgotten() {
        let now = Instant::now();
        let mut book = QuotaBook::default();
        let named = [("idle".to_owned(), QuotaLimits::default())];
        book.replace(NamespaceQuotas::new(LIMITS, named), now);
        let kept = [("a", 10), ("b", 30), ("c", 0)];
        let kept = kept.map(|(name, bytes)| (name.to_owned(), bytes));
        let own = NodeUsage {
            kept: vec![(ShardId::new(1), kept.into())],
            clients: Vec::new(),
        };
        book.measured(own, Vec::new(), now + Duration::from_secs(1));
        let names = book.uses(now).into_iter().map(|one| one.namespace);
        assert_eq!(names.collect::<Vec<_>>(), ["b", "a", "idle"]);
        assert_eq!(book.unknown(&BTreeSet::from(["a"])), ["idle"]);
    }
}
