//! Tests publishers, consumers, subscriptions and requests with a fake server.

mod consuming;
mod fake;
mod pooling;
mod publishing;
mod requesting;
mod subscribing;
mod withdrawing;
mod working;
