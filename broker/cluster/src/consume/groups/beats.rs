//! The heartbeats of members whose partitions the broker assigns. The node that a member calls
//! finds its topics, with the member's rights, so the coordinator needs no catalogue. Topics that
//! appear, grow or go are noticed at the next heartbeat.

use std::collections::BTreeMap;

use millrace_engine::group::{GroupFault, GroupName};
use millrace_node::{
    BeatReply, CatalogueView, FoundTopic, FoundTopics, MemberBeat, MemberCall, Presence,
};
use millrace_types::{Address, ErrorCode, Refusal};
use regex::{Regex, RegexBuilder};

use crate::auth::authorize::READING;
use crate::base::argument;
use crate::base::caller::Caller;
use crate::consume::ConsumeLayer;

/// Upper bound of a regular expression's text.
const PATTERN_BYTES_MAX: usize = 4_096;
/// Upper bound of its compiled form, which each heartbeat builds.
const COMPILED_BYTES_MAX: usize = 1 << 20;

impl ConsumeLayer {
    /// Makes the call of a member, and fills in `beat.found`. A pattern has to match the whole name
    /// of a topic in the group's namespace, which the member may browse.
    ///
    /// # Errors
    /// As `member_call`; `FORBIDDEN` if the call names a topic that the member may not read.
    #[crate::boxed]
    pub async fn beat(
        &self,
        caller: &Caller,
        group: &GroupName,
        mut beat: MemberBeat,
    ) -> Result<BeatReply, Refusal> {
        if beat.presence() != Presence::Stays {
            return self.send_beat(caller, group, beat).await;
        }
        if beat.claim.generation == 0 {
            beat.names.get_or_insert_default();
            beat.pattern.get_or_insert_default();
            beat.owned.get_or_insert_default();
        }
        if beat.names.is_some() || beat.pattern.is_some() {
            let names = beat.names.as_ref().map_or(&[][..], |it| &it.addresses);
            let pattern = beat.pattern.as_deref().unwrap_or_default();
            let (found, refused) = self.find_topics(caller, group, names, pattern).await?;
            refused.map_or(Ok(()), Err)?;
            if beat.names.is_some() && beat.pattern.is_some() {
                beat.found = Some(found);
                return self.send_beat(caller, group, beat).await;
            }
        }
        let reply = self.send_beat(caller, group, beat.clone()).await?;
        let found = self.find_topics(caller, group, &reply.names, &reply.pattern);
        match found.await {
            Ok((found, _)) if found.topics != reply.topics => beat.found = Some(found),
            // The member keeps its topics while the catalogue or its rights cannot be read.
            _ => return Ok(reply),
        }
        self.send_beat(caller, group, beat).await
    }

    async fn send_beat(
        &self,
        caller: &Caller,
        group: &GroupName,
        beat: MemberBeat,
    ) -> Result<BeatReply, Refusal> {
        let reply = self.member_call(caller, group, MemberCall::Beat(Box::new(beat)));
        Ok(reply.await?.beat.unwrap_or_default())
    }

    /// The topics that a member may read, and the refusal of a named one that it may not.
    async fn find_topics(
        &self,
        caller: &Caller,
        group: &GroupName,
        names: &[String],
        pattern: &str,
    ) -> Result<(FoundTopics, Option<Refusal>), Refusal> {
        let view = self.broker().catalogue().borrow().clone();
        view.topology()?;
        let (mut topics, mut refused) = (BTreeMap::new(), None);
        for name in names {
            let address = argument::address(name)?;
            let Some(topic) = stored_topic(&view, &address) else {
                continue;
            };
            match self.admit_by(caller, &READING, &address).await {
                Ok(_) => drop(topics.insert(topic.log, topic)),
                Err(refusal) if refusal.code == ErrorCode::NoSuchTopic => {}
                Err(refusal) if refusal.code == ErrorCode::Forbidden => refused = Some(refusal),
                Err(refusal) => return Err(refusal),
            }
        }
        if !pattern.is_empty() {
            let known = self.admit_known(caller).await?;
            for address in matching(&view, group, &compile(group, pattern)?)? {
                if let Some(topic) = stored_topic(&view, &address)
                    && self.may_see(&known, &address).await
                {
                    topics.insert(topic.log, topic);
                }
            }
        }
        let found = FoundTopics {
            revision: view.revision(),
            topics: topics.into_values().collect(),
        };
        Ok((found, refused))
    }
}

fn stored_topic(view: &CatalogueView, address: &Address) -> Option<FoundTopic> {
    let partitions = view.require_topic(address).ok()?;
    Some(FoundTopic {
        address: address.to_string(),
        log: partitions.first()?.1.get(),
        partitions: u32::try_from(partitions.len()).ok()?,
    })
}

fn matching(
    view: &CatalogueView,
    group: &GroupName,
    pattern: &Regex,
) -> Result<Vec<Address>, Refusal> {
    let before = Address::Topic {
        namespace: group.namespace().to_owned(),
        name: String::new(),
    };
    let topics = view.topology()?.iter_after(&before);
    Ok(topics
        .take_while(|(address, _)| address.namespace() == group.namespace())
        .filter(|(address, topic)| !topic.orphaned && pattern.is_match(address.name()))
        .map(|(address, _)| address.clone())
        .collect())
}

fn compile(group: &GroupName, pattern: &str) -> Result<Regex, Refusal> {
    let refused = |why: &str| {
        let text = format!("refuses the regular expression: {why}");
        GroupFault::Pattern.because(group, &text)
    };
    if pattern.len() > PATTERN_BYTES_MAX {
        return Err(refused(&format!("it has over {PATTERN_BYTES_MAX} bytes")));
    }
    let build = |text: &str| {
        let built = RegexBuilder::new(text)
            .size_limit(COMPILED_BYTES_MAX)
            .build();
        // The last line of the error has the reason; the others repeat the user's text.
        built.map_err(|error| refused(error.to_string().lines().last().unwrap_or_default()))
    };
    // Alone first, since the parentheses of a malformed one could pair with those around it.
    build(pattern)?;
    build(&format!("^(?:{pattern})$"))
}
