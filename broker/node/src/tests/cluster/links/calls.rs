//! Single calls and commands of a link: the permissions that they need, and the numbers of rounds.

use millrace_engine::mirror::{Demotion, GroupProgress, MirrorChange};
use serde::Serialize;

use super::exchanges::DELAYED;
use super::*;
use crate::tests::cluster::transactions::{begin, declare, until_stable};

/// The positions of the variants of `SourceCall`, and of `FlushFor::Promotion`.
const FLUSH: u8 = 5;
pub(super) const DEMOTE: u8 = 6;
const READ_DELAYED: u8 = 8;
const FOR_PROMOTION: u8 = 1;

impl Site {
    /// Gives up what these objects have, and returns what they held beside their logs, sorted.
    pub(super) async fn discards(&self, addresses: &[&str]) -> Vec<String> {
        let (broker, mut saved) = (self.broker(), Vec::new());
        let order = |copy_anew| v1::DiscardLinkRequest {
            name: "dr".into(),
            addresses: addresses.iter().map(ToString::to_string).collect(),
            copy_anew,
        };
        broker.discard_link(order(false)).await.unwrap();
        for address in addresses {
            let mut token = Some(Bytes::new());
            while let Some(page_token) = token {
                let asked = v1::ReadHeldRequest {
                    address: (*address).into(),
                    page_token,
                };
                let page = broker.read_held(asked).await.unwrap();
                for held in page.messages {
                    let text = String::from_utf8(held.message.unwrap().payload.to_vec());
                    saved.push(format!("{} {}", text.unwrap(), held.note));
                }
                token = Some(page.next_page_token).filter(|it| !it.is_empty());
            }
        }
        broker.discard_link(order(true)).await.unwrap();
        saved.sort();
        saved
    }

    async fn answer(&self, call: impl Serialize) -> Result<Bytes, ErrorCode> {
        self.answer_to("west", call).await
    }

    pub(super) async fn answer_to(
        &self,
        receiver: &str,
        call: impl Serialize,
    ) -> Result<Bytes, ErrorCode> {
        let request = (1_u8, "", receiver, vec!["*/*"], call);
        let request = postcard::to_vec(&request).unwrap();
        let broker = self.broker();
        let reply = broker.answer_link(&request, self).await;
        reply.map_err(|it| it.code)
    }
}

#[test]
fn a_flush_aborts_a_transaction_only_in_a_sealed_topic_that_the_caller_may_manage() {
    sites(16, |east, _| async move {
        let (topic, flush) = (address("topic/test/events"), (FLUSH, FOR_PROMOTION, 0_u8));
        declare(&east.0).await;
        begin(&east.0, "open").await;
        let since = east.0.host.elapsed();
        let stable_end = || east.broker().held(&topic, 0).map(|it| it.end.get());

        east.answer(flush).await.unwrap();
        let seal = (DEMOTE, vec![topic.clone()], Some(Demotion::Sealed));
        east.answer(seal).await.unwrap();
        east.set(Fault::NoManage);
        east.answer(flush).await.unwrap();
        east.0.host.sleep(SOON / 10).await;
        assert_eq!(stable_end(), Some(0));

        east.set(Fault::None);
        east.answer(flush).await.unwrap();
        until_stable(&east.0, 1).await;
        assert!(east.0.host.elapsed() < since + SOON / 2, "it has timed out");
    });
}

#[test]
fn delayed_messages_are_hidden_from_a_caller_that_may_not_browse_their_exchange() {
    sites(17, |east, _| async move {
        east.declare_delayed().await;
        east.delay(&[600_000]).await.unwrap();
        let exchange = address(DELAYED);
        let shard = east.broker().delay_shard(&exchange).unwrap();
        let read = (READ_DELAYED, shard, exchange.clone(), Offset::new(0));
        let flush = (FLUSH, FOR_PROMOTION, vec![exchange]);
        let has = |reply: Bytes, text: &[u8]| reply.windows(text.len()).any(|it| it == text);
        assert!(has(east.answer(read.clone()).await.unwrap(), b"600000"));
        assert!(has(east.answer(flush.clone()).await.unwrap(), b"later"));

        east.set(Fault::NoBrowseOf(DELAYED));

        assert_eq!(east.answer(read).await, Err(ErrorCode::Forbidden));
        assert!(!has(east.answer(flush).await.unwrap(), b"later"));
    });
}

#[test]
fn progress_goes_on_after_a_driver_whose_clock_was_ahead() {
    sites(18, |east, west| async move {
        west.follows().await;
        let (group, offset) = (GroupName::new("shop", "readers").unwrap(), Offset::new(1));
        let ahead = MirrorChange::Group(GroupProgress {
            group: group.clone(),
            epoch: west.shows(|_| true).await.epoch,
            round: u64::MAX / 2,
            cursors: BTreeMap::new(),
        });
        let shard = group.shard(SHARDS);
        let broker = west.0.broker(west.0.leader(shard, &[0, 1, 2]).await);
        let ordered = broker.core.order(shard, ahead.into(), Bytes::new());
        ordered.await.unwrap();
        let cursors = vec![NewCursor {
            topic: address(TOPIC),
            partition: 0,
            offset: Some(offset),
            text: String::new(),
        }];
        let source = east.broker();
        source.commit_cursors(&group, None, cursors).await.unwrap();

        west.takes_over().await;

        let broker = west.0.broker(west.0.leader(shard, &[0, 1, 2]).await);
        let copied = broker.group(&group).await.unwrap().group;
        assert_eq!(copied.cursors()[&address(TOPIC)][&0].offset, offset);
    });
}
