//! Messages that go from an exchange to subscribers who are connected now, and to the inboxes of
//! lasting sessions.

pub(crate) mod delivery;
pub(crate) mod message;
