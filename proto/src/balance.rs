//! What the command line and the web UI both show of a namespace's balance.

use crate::v1::{BalanceItem, NamespaceBalance};

impl NamespaceBalance {
    /// The messages that were confirmed, have entered in any way, are held, have left, have left as
    /// losses, and were missed.
    #[must_use]
    pub fn sums(&self) -> [u64; 6] {
        let sum = |items: &[BalanceItem], counts: fn(&BalanceItem) -> bool| {
            let counted = items.iter().filter(|it| counts(it));
            counted.fold(0_u64, |sum, it| sum.saturating_add(it.messages))
        };
        [
            sum(&self.entered, |it| it.name == "confirmed"),
            sum(&self.entered, |_| true),
            sum(&self.held, |_| true),
            sum(&self.left, |_| true),
            sum(&self.left, |it| it.lost),
            sum(&self.missed, |_| true),
        ]
    }

    /// All items in the order in which they are shown, each with the word for its part.
    pub fn rows(&self) -> impl Iterator<Item = (&'static str, &BalanceItem)> {
        let left = self.left.iter();
        let left = left.map(|it| (if it.lost { "left, lost" } else { "left" }, it));
        (self.entered.iter().map(|it| ("entered", it)))
            .chain(self.held.iter().map(|it| ("held", it)))
            .chain(left)
            .chain(self.missed.iter().map(|it| ("missed", it)))
    }

    /// The objects that have a share in an item.
    pub fn objects_of<'a>(
        &'a self,
        item: &'a BalanceItem,
    ) -> impl Iterator<Item = &'a BalanceItem> {
        self.objects.iter().filter(|it| it.name == item.name)
    }

    /// A sentence if the sums are not the whole truth.
    #[must_use]
    pub fn caveat(&self) -> Option<String> {
        match self.unaccounted {
            0 if self.complete => None,
            0 => Some("The part of a shard that does not answer is missing.".to_owned()),
            off => Some(format!(
                "The sums differ by {off}, which is a fault of the broker."
            )),
        }
    }
}
