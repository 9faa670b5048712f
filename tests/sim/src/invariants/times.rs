//! A message is delivered neither before its due time nor after its time to live.

use super::Invariant;
use crate::event::{Delivered, Event};
use crate::facts::{Facts, ROUNDING_MS};
use crate::message;

pub(super) struct Times;

impl Invariant for Times {
    fn name(&self) -> &'static str {
        "times"
    }

    fn check(&mut self, facts: &Facts, event: &Event) -> Result<(), String> {
        match event {
            Event::Delivered(delivered) if !facts.tags.contains_key(&delivered.tag) => {
                judge(facts, delivered)
            }
            _ => Ok(()),
        }
    }
}

fn judge(facts: &Facts, delivered: &Delivered) -> Result<(), String> {
    let Ok(found) = message::read(&delivered.message) else {
        return Ok(());
    };
    let published = facts.messages.get(&found.number);
    // The times of a message end with its death.
    let (Some((message, batch)), 0) = (published, found.deaths) else {
        return Ok(());
    };
    let place = format!("offset {} of log {}", delivered.offset, delivered.log);
    let now_wall = facts.wall_max_ms + facts.jumped_ms + ROUNDING_MS;
    if let Some(due) = message.asked.due_wall
        && due > now_wall
    {
        return Err(format!(
            "{place} was handed out {} ms before it is due",
            due - now_wall
        ));
    }
    let batch = &facts.batches[*batch];
    let is_certain = batch.log == delivered.log
        && batch.answered_ms > 0
        && message.asked.due_wall.is_none()
        && !facts.may_have_jumped();
    if let Some(ttl_ms) = message.asked.ttl_ms
        && is_certain
        && delivered.session.is_none()
        && delivered.since_ms > batch.answered_ms + ttl_ms + facts.jumped_ms + ROUNDING_MS
    {
        return Err(format!(
            "{place} was handed out after its time to live of {ttl_ms} ms"
        ));
    }
    Ok(())
}
