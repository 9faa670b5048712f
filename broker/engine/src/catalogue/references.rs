//! Lists what a declaration refers to. The rights of a client, the warnings and the index of the
//! catalogue all walk this list, so none of them can overlook a kind of reference.

use alloc::vec::Vec;

use millrace_types::Address;

use super::declared::{DeclaredBinding, DeclaredSpec};

/// Another object that a declaration names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reference<'a> {
    /// The object gets copies of the messages of this topic.
    Source(&'a Address),
    /// The queue sends its dead letters to this queue, and not to its implicit one.
    DeadLetters(&'a Address),
    /// The queue routes its dead letters; the address is that of `DeadRoute::to`.
    DeadRoute(&'a Address),
    /// The exchange sends the messages that no binding matches to this topic.
    Alternate(&'a Address),
}

impl<'a> Reference<'a> {
    /// Address of the object that is referred to.
    #[must_use]
    pub const fn address(self) -> &'a Address {
        match self {
            Self::Source(address)
            | Self::DeadLetters(address)
            | Self::DeadRoute(address)
            | Self::Alternate(address) => address,
        }
    }

    /// Whether the configuration of a data shard can depend on the object that is referred to.
    pub(super) const fn is_compiled(self) -> bool {
        matches!(self, Self::Source(_) | Self::DeadLetters(_))
    }
}

impl DeclaredBinding {
    /// The object that the binding refers to.
    #[must_use]
    pub const fn reference(&self) -> Reference<'_> {
        Reference::Source(&self.topic)
    }
}

impl DeclaredSpec {
    /// The objects that the declaration refers to, in order and without duplicates. `by_clients`
    /// has the bindings that clients have added to it.
    #[must_use]
    pub fn references<'a>(&'a self, by_clients: &'a [DeclaredBinding]) -> Vec<Reference<'a>> {
        let bindings = self.bindings().iter().chain(by_clients);
        let mut named: Vec<_> = bindings.map(DeclaredBinding::reference).collect();
        match self {
            Self::Queue(queue) => {
                named.extend(queue.dead_letter.queue.iter().map(Reference::DeadLetters));
                let route = queue.dead_letter.route.iter();
                named.extend(route.map(|route| Reference::DeadRoute(&route.to)));
            }
            Self::Topic(_) => {}
            Self::Exchange(it) => named.extend(it.alternate.iter().map(Reference::Alternate)),
        }
        named.sort_unstable();
        named.dedup();
        named
    }
}
