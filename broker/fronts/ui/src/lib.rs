//! The web page of a cluster: HTML that the broker makes, one style sheet and one script.
//!
//! A request passes the guards and the login, and waits for its turn. Then a page reads, or an
//! action changes something. Both call the cluster on behalf of the visitor, which checks the
//! rights. Only POST acts, and no call of this crate takes a message.

mod actions;
mod body;
mod format;
mod guard;
mod layout;
mod links;
mod login;
mod pages;
mod query;
mod reply;
mod response;
mod route;
mod schemas;
mod server;
mod text;
mod turns;
mod visit;

pub use server::front;
