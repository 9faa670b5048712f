//! How queues decide below feature level 4, faults included. Journals of released versions are
//! replayed by this code, so its behaviour never changes.

mod admission;
mod failure;
