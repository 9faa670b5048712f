//! Bindings, ordered by their source and key. One index serves all types of exchanges, and stored
//! topics: equal keys are neighbours, and so are patterns that begin with the same words, which
//! makes the index a tree of words. A copy is cheap, and a change does not grow with the number of
//! bindings. Bindings with one key are ordered by a term `name = literal` of their selectors.

use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use millrace_types::{Address, EqualityTerm, Expression, FieldName, MessageFields};

use super::{ExchangeBinding, ExchangeType, HeaderValue, SharedSet};

/// The parts of a message that exchanges look at.
#[derive(Clone, Copy)]
pub struct Envelope<'a> {
    /// The subject, and then further keys such as those of AMQP's `CC` and `BCC`.
    pub keys: &'a [&'a str],
    /// Returns the values of all headers with a name.
    pub headers: &'a dyn Fn(&str) -> Vec<HeaderValue>,
    /// The message as selectors see it.
    pub fields: &'a dyn MessageFields,
}

/// The parts of a binding by which an index finds it.
pub trait Keyed: Ord {
    /// Address of the exchange or stored topic.
    fn source(&self) -> &Address;
    /// The key or pattern.
    fn key(&self) -> &str;
    /// The selector, if the binding has one.
    fn expression(&self) -> Option<&Expression>;
}

impl Keyed for ExchangeBinding {
    fn source(&self) -> &Address {
        &self.source
    }

    fn key(&self) -> &str {
        &self.selector.key
    }

    fn expression(&self) -> Option<&Expression> {
        self.selector.expression.as_ref()
    }
}

/// Finds the bindings that match a message.
#[derive(Clone, Debug, PartialEq)]
pub struct BindingIndex<B = ExchangeBinding>(SharedSet<Arc<Indexed<B>>>);

impl<B> Default for BindingIndex<B> {
    fn default() -> Self {
        Self(SharedSet::default())
    }
}

#[derive(Debug, PartialEq, Eq)]
struct Indexed<B> {
    /// The words of the key, each followed by a dot. The empty key has no words.
    path: String,
    binding: Arc<B>,
}

impl<B: Keyed> Indexed<B> {
    fn new(binding: Arc<B>) -> Arc<Self> {
        let path = path(binding.key());
        Arc::new(Self { path, binding })
    }

    fn place(&self) -> (&Address, &str) {
        (self.binding.source(), &self.path)
    }

    fn term(&self) -> Option<&EqualityTerm> {
        self.binding.expression()?.equality()
    }

    /// The bindings of a group have the same place, and terms on the same field.
    fn group(&self) -> ((&Address, &str), Option<&FieldName>) {
        (self.place(), self.term().map(|it| &it.name))
    }

    fn literal(&self) -> Option<u64> {
        self.term().map(|it| it.hash)
    }
}

impl<B: Keyed> Ord for Indexed<B> {
    fn cmp(&self, other: &Self) -> core::cmp::Ordering {
        (self.place(), self.term(), &self.binding).cmp(&(
            other.place(),
            other.term(),
            &other.binding,
        ))
    }
}

impl<B: Keyed> PartialOrd for Indexed<B> {
    fn partial_cmp(&self, other: &Self) -> Option<core::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl BindingIndex {
    /// Number of bindings of all exchanges.
    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    /// Number of bindings of the exchanges in a namespace.
    pub(crate) fn len_in(&self, namespace: &str) -> usize {
        let end = self.0.rank(|it| it.binding.source.namespace() <= namespace);
        end - self.0.rank(|it| it.binding.source.namespace() < namespace)
    }

    /// The destinations of the bindings of one exchange that match a message. A destination can
    /// appear more than once.
    #[must_use]
    pub fn matches<'a>(
        &'a self,
        exchange: &Address,
        kind: ExchangeType,
        message: Envelope<'_>,
    ) -> Vec<&'a Address> {
        let found = self.matching(exchange, kind, message);
        found.into_iter().map(|it| &it.destination).collect()
    }

    /// The bindings of one exchange that match a message.
    #[must_use]
    pub fn matching<'a>(
        &'a self,
        exchange: &Address,
        kind: ExchangeType,
        message: Envelope<'_>,
    ) -> Vec<&'a ExchangeBinding> {
        let Envelope {
            keys,
            headers,
            fields,
        } = message;
        let mut found: Vec<&'a ExchangeBinding> = Vec::new();
        match kind {
            ExchangeType::Direct => {
                for key in keys {
                    self.add(exchange, Some(&path(key)), fields, &mut found);
                }
            }
            ExchangeType::Topic => found = self.by_pattern(exchange, keys, fields),
            ExchangeType::Fanout | ExchangeType::Headers | ExchangeType::ConsistentHash => {
                self.add(exchange, None, fields, &mut found);
            }
        }
        found.retain(|it| it.selector.accepts(headers) && it.selector.selects(fields));
        if kind == ExchangeType::ConsistentHash {
            found = Vec::from_iter(chosen(found, keys.first().unwrap_or(&"")));
        }
        found
    }
}

impl<B: Keyed> BindingIndex<B> {
    /// Returns false if the index has the binding already.
    pub fn insert(&mut self, binding: Arc<B>) -> bool {
        self.0.insert(Indexed::new(binding))
    }

    /// Returns false if the index does not have the binding.
    pub fn remove(&mut self, binding: &Arc<B>) -> bool {
        self.0.remove(&Indexed::new(Arc::clone(binding)))
    }

    /// Whether the index has the binding.
    #[must_use]
    pub fn contains(&self, binding: &Arc<B>) -> bool {
        self.0.contains(&Indexed::new(Arc::clone(binding)))
    }

    /// The bindings of an exchange or stored topic, in order of their keys.
    pub fn of(&self, source: &Address) -> impl Iterator<Item = &Arc<B>> {
        let from = self.0.seek(move |it| it.binding.source() < source);
        let own = from.take_while(move |it| it.binding.source() == source);
        own.map(|it| &it.binding)
    }

    /// The bindings of a source whose pattern matches one of the keys, as `add` finds them.
    pub(crate) fn by_pattern(
        &self,
        source: &Address,
        keys: &[&str],
        fields: &dyn MessageFields,
    ) -> Vec<&B> {
        let paths = keys.iter().flat_map(|key| self.patterns(source, key));
        let mut found = Vec::new();
        for path in paths.collect::<BTreeSet<_>>() {
            self.add(source, Some(&path), fields, &mut found);
        }
        found
    }

    /// Adds the bindings with exactly this path, or with any. Leaves out most of those whose term
    /// does not hold, without a look at them.
    fn add<'a>(
        &'a self,
        exchange: &Address,
        path: Option<&str>,
        fields: &dyn MessageFields,
        found: &mut Vec<&'a B>,
    ) {
        let is_own = |it: &&Arc<Indexed<B>>| {
            it.binding.source() == exchange && path.is_none_or(|path| it.path == path)
        };
        let mut passed: Option<&Indexed<B>> = None;
        'groups: loop {
            let from = self.0.seek(move |it| match passed {
                None => it.place() < (exchange, path.unwrap_or("")),
                Some(passed) => it.group() <= passed.group(),
            });
            for next in from.take_while(is_own) {
                let Some(term) = next.term() else {
                    found.push(&next.binding);
                    continue;
                };
                for hash in fields.value(&term.name).hashes() {
                    let wanted = (next.group(), Some(hash));
                    let from = self.0.seek(|it| (it.group(), it.literal()) < wanted);
                    let equal = from.take_while(|it| (it.group(), it.literal()) == wanted);
                    found.extend(equal.map(|it| &*it.binding));
                }
                passed = Some(&**next);
                continue 'groups;
            }
            return;
        }
    }

    /// The beginnings of patterns that match all words of a key. All of them advance together, word
    /// by word, so no number of `#` makes the search go back.
    fn patterns(&self, exchange: &Address, key: &str) -> BTreeSet<String> {
        let mut live = BTreeSet::new();
        self.enter(exchange, String::new(), &mut live);
        for word in words(key) {
            let mut next = BTreeSet::new();
            for path in live {
                for step in [word, "*"] {
                    self.enter(exchange, [&path, step, "."].concat(), &mut next);
                }
                if path == "#." || path.ends_with(".#.") {
                    self.enter(exchange, path, &mut next);
                }
            }
            live = next;
        }
        live
    }

    /// Adds a path if a pattern begins with it, and each `#` that follows, as it may match no word.
    fn enter(&self, exchange: &Address, mut path: String, live: &mut BTreeSet<String>) {
        while !live.contains(&path) && self.has_prefix(exchange, &path) {
            live.insert(path.clone());
            path.push_str("#.");
        }
    }

    fn has_prefix(&self, exchange: &Address, path: &str) -> bool {
        let first = self.0.seek(|it| it.place() < (exchange, path)).next();
        first.is_some_and(|it| it.binding.source() == exchange && it.path.starts_with(path))
    }
}

fn words(key: &str) -> impl Iterator<Item = &str> {
    key.split('.').filter(move |_| !key.is_empty())
}

fn path(key: &str) -> String {
    words(key).flat_map(|word| [word, "."]).collect()
}

/// Chooses one binding for a key by rendezvous hashing: a binding draws a number for each unit of
/// its weight, and the highest wins. So a new or removed binding only moves its own keys.
fn chosen<'a>(bindings: Vec<&'a ExchangeBinding>, key: &str) -> Option<&'a ExchangeBinding> {
    let key = mix(hash(key));
    bindings.into_iter().max_by_key(|binding| {
        let seed = mix(hash(binding.destination.name()) ^ key);
        let units = 0..u64::from(binding.weight().unwrap_or(1));
        units.map(|unit| mix(seed.wrapping_add(unit))).max()
    })
}

/// FNV-1a, which is the same in every version.
fn hash(text: &str) -> u64 {
    let step = |hash: u64, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
    text.bytes().fold(0xcbf2_9ce4_8422_2325, step)
}

/// The finalizer of SplitMix64.
const fn mix(mut x: u64) -> u64 {
    x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^ (x >> 31)
}
