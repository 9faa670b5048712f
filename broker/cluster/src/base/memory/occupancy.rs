//! Divides a share among tenants and connections. Pure.
//!
//! A tenant's *part* is the share less a third of what the other tenants hold. A connection gets
//! half of what the tenant's other connections leave of that part. Connections that hold little go
//! on until the tenant has twice its part. So a tenant that is alone has the whole share, and one
//! that takes all it can leaves a third.
//!
//! A tenant's *allowance* bounds its use of all shares together. Its part of a share is at most a
//! third of what the other shares leave of that, so no share takes the last bytes from another.

/// Up to this size, a connection or a tenant holds little.
pub(super) const SMALL_BYTES_MAX: u64 = 64 << 10;

/// The bytes of one share, as a connection sees them.
#[derive(Clone, Copy, Debug)]
pub(super) struct Occupancy {
    pub(super) limit: u64,
    /// Held by other tenants, each counted with at most [`tenant_bytes_max`].
    pub(super) others: u64,
    /// Held by the tenant, this connection included.
    pub(super) tenant: u64,
    pub(super) connection: u64,
    pub(super) allowance: u64,
    /// Held by the tenant in other shares.
    pub(super) elsewhere: u64,
}

/// A tenant's bound for all shares together. It is `alone` while the others hold nothing, so all
/// tenants get one and a half times that.
pub(super) const fn allowance(alone: u64, others: u64) -> u64 {
    alone.saturating_sub(others / 3 * 2)
}

/// What a tenant may hold of a share while it is alone. One large message can exceed it.
pub(super) const fn tenant_bytes_max(limit: u64) -> u64 {
    2 * limit
}

impl Occupancy {
    /// The part of the allowance that a share always has, also if a large message or other tenants
    /// leave nothing of it. Subscriptions leave this much to the other shares.
    fn assured(self) -> u64 {
        self.allowance / 8
    }

    /// What the other shares leave of the allowance.
    fn room(self) -> u64 {
        let left = self.allowance.saturating_sub(self.elsewhere);
        left.max(self.assured())
    }

    fn part(self) -> u64 {
        let part = self.limit.saturating_sub(self.others / 3);
        part.min(self.room() / 3).max(SMALL_BYTES_MAX)
    }

    fn free(self) -> u64 {
        self.part().saturating_sub(self.tenant)
    }

    fn takes_small_ones(self) -> bool {
        self.tenant < tenant_bytes_max(self.part())
    }

    /// True if a request that has `had` bytes may grow by `more`. A large one passes while the rest
    /// takes a quarter at most. It does not wait until nothing is taken, because some calls wait a
    /// minute for a message.
    pub(super) fn admits_request(self, had: u64, more: u64) -> bool {
        let rest = self.tenant.saturating_sub(had);
        self.connection.saturating_sub(had) + 2 * more <= self.free()
            || self.connection + more <= SMALL_BYTES_MAX && self.takes_small_ones()
            || rest + self.others <= self.limit / 4
            || rest <= self.part() / 4 && self.tenant + more <= tenant_bytes_max(self.part())
    }

    /// Upper bound for the next reply; 0 if the client has to read earlier ones first.
    pub(super) fn reply_bytes_max(self) -> u64 {
        match (self.free() / 2).saturating_sub(self.connection) {
            bytes @ SMALL_BYTES_MAX.. => bytes,
            _ if self.connection == 0 && self.takes_small_ones() => SMALL_BYTES_MAX,
            _ => 0,
        }
    }

    /// True if a connection may go on reading a request of unknown size. Its own bytes do not
    /// count, and the bounds are fixed, so the connection that was charged last can always finish.
    /// The allowance changes, so it holds back only connections that have nothing yet.
    pub(super) fn admits_read(self, more: u64) -> bool {
        let siblings = self.tenant.saturating_sub(self.connection);
        let may_hold = self.connection > 0 || siblings <= self.room();
        may_hold && siblings <= self.limit && siblings + self.others <= 3 * self.limit
            || self.tenant + more <= 2 * SMALL_BYTES_MAX
    }

    /// Upper bound for the subscriptions of a connection. They do not pass, so a tenant gets its
    /// part only once, and its last eighth is for connections that hold little.
    pub(super) fn subscription_bytes_max(self) -> u64 {
        let siblings = self.tenant.saturating_sub(self.connection);
        let part = (self.room() - self.assured()).max(self.assured());
        let small = part.max(SMALL_BYTES_MAX).saturating_sub(siblings);
        let large = (part - part / 8).saturating_sub(siblings) / 2;
        large.max(small.min(SMALL_BYTES_MAX))
    }
}
