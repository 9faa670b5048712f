//! [`ClientSession`], the handle of one connection.

#![allow(missing_docs, reason = "replaced by the implementation")]

use std::time::Duration;

use millrace_types::{ErrorCode, Refusal, SubjectFilter, SubjectSubscription};

use super::api::{ClientConfirm, ClientEvent, ConnectClient, Farewell, SessionEnd, Want};
use crate::broker::Broker;
use crate::live::message::LiveMessage;

#[derive(Debug)]
pub struct ClientSession(());

fn missing() -> Refusal {
    Refusal::new(ErrorCode::Internal, "this broker has no sessions yet")
}

impl Broker {
    pub async fn connect_client(
        &self,
        _user: &str,
        _connect: ConnectClient,
    ) -> Result<ClientSession, Refusal> {
        Err(missing())
    }
}

impl ClientSession {
    pub const fn is_resumed(&self) -> bool {
        false
    }
    pub const fn is_lasting(&self) -> bool {
        false
    }
    pub const fn expiry(&self) -> Duration {
        Duration::ZERO
    }
    pub fn subscriptions(&self) -> Vec<SubjectSubscription> {
        Vec::new()
    }
    pub fn shared_subscriptions(&self) -> Vec<(String, SubjectSubscription)> {
        Vec::new()
    }
    pub async fn subscribe(&mut self, all: Vec<SubjectSubscription>) -> Vec<Result<bool, Refusal>> {
        all.iter().map(|_| Err(missing())).collect()
    }
    pub async fn unsubscribe(&mut self, _: Vec<SubjectFilter>) -> Result<Vec<bool>, Refusal> {
        Err(missing())
    }
    pub async fn remember_shared(
        &mut self,
        _: String,
        _: Option<SubjectSubscription>,
    ) -> Result<(), Refusal> {
        Err(missing())
    }
    pub async fn next_event(&mut self, _: Want) -> ClientEvent {
        ClientEvent::Ended(SessionEnd::Refused(missing()))
    }
    pub fn try_next_event(&mut self, _: Want) -> Option<ClientEvent> {
        None
    }
    pub fn acknowledge(&mut self, _: u16) -> bool {
        false
    }
    pub fn mark_received(&mut self, _: u16) -> ClientConfirm {
        ClientConfirm::decided(Err(missing()))
    }
    pub async fn publish_once(&mut self, _: u16, _: LiveMessage) -> ClientConfirm {
        ClientConfirm::decided(Err(missing()))
    }
    pub fn release(&mut self, _: u16) -> ClientConfirm {
        ClientConfirm::decided(Err(missing()))
    }
    pub fn refuse(&mut self, _: Refusal) {}
    pub async fn disconnect(self, _: Farewell, _: Option<Duration>) {}
}
