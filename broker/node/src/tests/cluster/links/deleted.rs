//! Queues, topics and policies that are deleted or declared during a link, or before the way back.

use millrace_engine::catalogue::{ExchangeCommand, PolicyChange, PolicyOwner};
use millrace_engine::exchange::{Condition, ExchangeBinding, Expected, Matching, Selector};
use millrace_types::sns;

use super::exchanges::DELAYED;
use super::*;

const BRIEF: &str = "queue/shop/brief";

impl Site {
    async fn declare_brief(&self) {
        let brief = queue_with(BRIEF, |it| it.deletion = DeletionPolicy::Delete);
        self.0.declare(vec![brief]).await;
    }

    async fn delete_brief(&self) {
        let Declared { address, uid, .. } = queue(BRIEF);
        let removals = vec![Removed { address, uid }];
        self.0.change_topology(Vec::new(), removals).await;
    }

    fn has(&self, name: &str) -> bool {
        let view = self.broker().catalogue().borrow().clone();
        view.lookup(&address(name)).is_some()
    }

    /// Makes or removes a subscription of SNS.
    async fn set_subscribed(&self, queue: &str, is_subscribed: bool) {
        let endpoint = Condition {
            name: sns::ENDPOINT.into(),
            expected: Expected::Present,
        };
        let mut made = vec![Arc::new(ExchangeBinding {
            source: address(DELAYED),
            destination: address(queue),
            selector: Selector::new(sns::RAW_KEY.into(), vec![endpoint], Matching::NotCompared),
        })];
        let removed = made.split_off(is_subscribed.into());
        let command = ExchangeCommand::Bind { made, removed };
        self.broker().change_exchanges(command).await.unwrap();
    }

    fn subscribed(&self) -> Vec<String> {
        let view = self.broker().catalogue().borrow().clone();
        let all = view.topology().unwrap().lasting_routes(None);
        all.map(|it| it.destination.to_string()).collect()
    }

    async fn set_policy(&self, name: &str, wire: Option<&'static str>) {
        let change = PolicyChange {
            wire: wire.map(Bytes::from),
            ..PolicyChange::removal("shop", name, PolicyOwner::Client)
        };
        self.broker().change_policy(change).await.unwrap();
    }

    /// The names of the policies that govern an address.
    fn policies_of(&self, name: &str) -> Vec<String> {
        let view = self.broker().catalogue().borrow().clone();
        let topology = view.topology().unwrap();
        let own = &*topology.policies()["shop"];
        let copied = topology.copied_policies_of(&address(name));
        let all = copied.map(|it| topology.copied_policies("shop")[it].over(own));
        all.as_ref()
            .unwrap_or(own)
            .by_name
            .keys()
            .cloned()
            .collect()
    }

    async fn restore(&self, copy: &v1::SetAsideCopy) -> String {
        let (address, broker) = (copy.address.clone(), self.broker());
        let restored = broker.restore_copy(v1::RestoreCopyRequest { address });
        restored.await.unwrap().address
    }
}

/// Hands a queue to `west`, deletes it there, and links back.
async fn leave_behind(east: &Site, west: &Site) {
    east.declare_brief().await;
    west.declare_brief().await;
    east.publish(BRIEF, "once").await.unwrap();
    west.follows().await;
    west.takes_over().await;
    west.accept_one(BRIEF).await;
    west.delete_brief().await;
    east.follows_without_deletions().await;
}

#[test]
fn a_planned_way_back_waits_until_a_queue_that_the_source_has_deleted_is_deleted_here() {
    sites(20, |east, west| async move {
        leave_behind(&east, &west).await;

        assert_eq!(shown(&east.synced().await, BRIEF).state(), State::Stopped);
        let refusal = east.promote(Mode::Planned).await.unwrap_err();
        assert!(refusal.message.contains(BRIEF), "{refusal}");

        east.delete_brief().await;
        east.takes_over().await;
    });
}

#[test]
fn the_way_back_from_a_forced_promotion_names_a_queue_that_only_the_old_side_has() {
    sites(22, |east, west| async move {
        west.follows().await;
        east.set(Fault::Cut);
        east.declare_brief().await;
        west.promote(Mode::Forced).await.unwrap();

        east.follows().await;

        let status = east.synced().await;
        assert!(shown(&status, BRIEF).problem.contains("only this cluster"));
    });
}

#[test]
fn a_forced_way_back_leaves_no_queue_read_only() {
    sites(21, |east, west| async move {
        leave_behind(&east, &west).await;

        east.promote(Mode::Forced).await.unwrap();

        east.publish(BRIEF, "new").await.unwrap();
    });
}

/// Lets `west` copy a queue with one message, and deletes it at the source.
async fn delete_copied(east: &Site, west: &Site) {
    east.declare_brief().await;
    east.publish(BRIEF, "old").await.unwrap();
    west.synced().await;
    east.delete_brief().await;
}

#[test]
fn a_deleted_queue_does_not_come_back_with_a_promotion_but_on_request() {
    sites(50, |east, west| async move {
        west.follows().await;
        delete_copied(&east, &west).await;

        west.takes_over().await;

        let copy = west.shows(|_| true).await.set_aside.remove(0);
        assert_eq!((&*copy.original, west.has(BRIEF)), (BRIEF, false));
        let refused = west.publish(&copy.address, "no").await;
        assert_eq!(refused, Err(ErrorCode::NotAllowed));
        assert_eq!(west.restore(&copy).await, BRIEF);
        west.publish(BRIEF, "new").await.unwrap();
        assert_eq!(west.take(BRIEF).await, ["old", "new"]);
    });
}

#[test]
fn a_full_standby_names_the_command_that_frees_what_is_set_aside() {
    sites(50, |east, west| async move {
        west.follows().await;
        delete_copied(&east, &west).await;
        let status = west.synced().await;
        assert_eq!(status.problem, "");

        east.set(Fault::QuotaOf(JOBS));
        east.publish(JOBS, "3").await.unwrap();

        let command = format!("`millrace delete --force {}`", status.set_aside[0].address);
        let status = west.shows(|it| shown(it, JOBS).stuck).await;
        assert!(status.problem.contains(&command), "{status:?}");
    });
}

#[test]
fn a_queue_that_is_declared_again_is_copied_again_beside_its_old_messages() {
    sites(51, |east, west| async move {
        west.follows().await;
        east.declare_brief().await;
        west.synced().await;
        east.delete_brief().await;
        delete_copied(&east, &west).await;
        east.declare_brief().await;
        east.publish(BRIEF, "new").await.unwrap();

        let status = west.synced().await;

        assert_eq!((status.trouble(), status.set_aside.len()), (None, 1));
        let copy = &status.set_aside[0];
        assert_eq!(west.restore(copy).await, copy.address);
        assert_eq!(west.take(&copy.address).await, ["old"]);
        west.promote(Mode::Forced).await.unwrap();
        assert_eq!(west.take(BRIEF).await, ["new"]);
    });
}

#[test]
fn a_link_follows_deletions_once_it_is_told_to_and_keeps_copies_for_their_time() {
    sites(52, |east, west| async move {
        west.follows_without_deletions().await;
        delete_copied(&east, &west).await;
        let status = west.synced().await;
        assert_eq!(shown(&status, BRIEF).state(), State::SourceMissing);

        west.follows_with(Some(true), Some(2 * SOON)).await;

        let mut status = west.shows(|it| !it.set_aside.is_empty()).await;
        let copy = status.set_aside.remove(0);
        assert!(west.has(&copy.address) && !west.has(BRIEF));
        west.shows(|it| it.set_aside.is_empty()).await;
        assert!(!west.has(&copy.address));
    });
}

#[test]
fn a_deletion_is_not_told_to_a_link_that_may_not_browse_the_name() {
    sites(53, |east, west| async move {
        west.follows().await;
        east.declare_brief().await;
        west.synced().await;
        east.set(Fault::NoBrowseOf(BRIEF));

        east.delete_brief().await;

        let status = west.synced().await;
        assert_eq!(shown(&status, BRIEF).state(), State::SourceMissing);
    });
}

#[test]
fn a_topic_whose_resource_is_removed_is_set_aside_although_the_source_keeps_an_orphan() {
    sites(54, |east, west| async move {
        west.follows().await;
        let Declared { address, uid, .. } = topic(TOPIC, 1);

        let removals = vec![Removed { address, uid }];
        east.0.change_topology(Vec::new(), removals).await;

        let status = west.synced().await;
        assert_eq!(
            (&*status.set_aside[0].original, west.has(TOPIC)),
            (TOPIC, false)
        );
        assert_eq!(status.trouble(), None);
    });
}

#[test]
fn the_same_resources_can_come_and_go_at_the_standby_first_or_last() {
    const BILLS: &str = "queue/shop/bills";
    sites(55, |east, west| async move {
        west.follows().await;
        west.0.declare(vec![bound(BILLS, TOPIC, "#")]).await;
        west.declare_brief().await;
        assert!(shown(&west.synced().await, BILLS).problem.contains("waits"));
        assert_eq!(west.publish(BILLS, "no").await, Err(ErrorCode::NotAllowed));

        east.0.declare(vec![bound(BILLS, TOPIC, "#")]).await;
        delete_copied(&east, &west).await;
        let status = west.synced().await;
        assert_eq!(shown(&status, BILLS).state(), State::Copying);
        assert!(shown(&status, BRIEF).problem.contains("waits"));
        west.delete_brief().await;

        west.takes_over().await;

        assert_eq!(west.take(BILLS).await, ["1", "2"]);
        assert_eq!(west.shows(|_| true).await.set_aside.len(), 1);
    });
}

#[test]
fn the_way_back_sets_aside_what_the_other_side_has_deleted() {
    sites(56, |east, west| async move {
        leave_behind(&east, &west).await;

        east.follows_with(Some(true), None).await;
        east.shows(|it| it.set_aside.len() == 1).await;
        east.takes_over().await;

        assert_eq!(east.take(BRIEF).await, [""; 0]);
    });
}

#[test]
fn the_way_back_from_a_forced_promotion_sets_aside_what_the_other_side_has_deleted() {
    sites(57, |east, west| async move {
        west.declare_brief().await;
        east.declare_brief().await;
        east.publish(BRIEF, "once").await.unwrap();
        west.follows().await;
        west.promote(Mode::Forced).await.unwrap();
        west.delete_brief().await;

        east.follows().await;

        let copy = east.synced().await.set_aside.remove(0);
        assert_eq!(copy.original, BRIEF);
        east.promote(Mode::Forced).await.unwrap();
        assert_eq!(east.take(BRIEF).await, [""; 0]);
    });
}

/// Hands two policies to `west`, deletes one there, and returns with the topic alone.
async fn return_without_policy(east: &Site, west: &Site) {
    for name in ["gone", "kept"] {
        east.set_policy(name, Some("policy")).await;
    }
    west.follows().await;
    west.takes_over().await;
    west.set_policy("gone", None).await;
    east.link("dr", "shop/orders").await.unwrap();
    east.synced().await;
    east.promote(Mode::Forced).await.unwrap();
}

#[test]
fn a_policy_that_the_other_side_has_deleted_does_not_come_back() {
    sites(58, |east, west| async move {
        return_without_policy(&east, &west).await;

        assert_eq!(east.policies_of(JOBS), ["kept"]);
        assert_eq!(east.policies_of("topic/shop/outside"), ["kept"]);
    });
}

#[test]
fn such_a_policy_still_governs_objects_outside_the_link_and_can_be_set_again() {
    const OUTSIDE: &str = "topic/shop/outside";
    sites(59, |east, west| async move {
        east.0.declare(vec![topic(OUTSIDE, 1)]).await;

        return_without_policy(&east, &west).await;

        assert_eq!(east.policies_of(JOBS), ["kept"]);
        assert_eq!(east.policies_of(OUTSIDE), ["gone", "kept"]);
        east.set_policy("gone", Some("policy")).await;
        assert_eq!(east.policies_of(JOBS), ["gone", "kept"]);
    });
}

/// Leaves a subscription of SNS without its queue.
async fn subscribe_and_delete(site: &Site) {
    site.declare_delayed().await;
    site.declare_brief().await;
    site.set_subscribed(BRIEF, true).await;
    site.delete_brief().await;
}

#[test]
fn an_sns_subscription_is_copied_while_its_queue_is_deleted() {
    sites(60, |east, west| async move {
        subscribe_and_delete(&east).await;
        west.follows().await;

        west.takes_over().await;

        west.declare_brief().await;
        west.delay(&[1_000]).await.unwrap();
        west.pass_seconds(2).await;
        assert_eq!(west.take(BRIEF).await, ["1000"]);
    });
}

#[test]
fn an_sns_subscription_without_a_queue_goes_with_its_original_and_the_standbys_own_stays() {
    const OWN: &str = "queue/shop/own";
    sites(61, |east, west| async move {
        west.declare_delayed().await;
        west.0.declare(vec![queue(OWN)]).await;
        west.set_subscribed(OWN, true).await;
        subscribe_and_delete(&east).await;
        west.follows().await;
        west.synced().await;
        east.set(Fault::NoBrowseOf(BRIEF));
        west.pass_seconds(20).await;
        assert_eq!(west.subscribed(), [BRIEF, OWN], "hidden is not removed");

        east.set(Fault::None);
        east.set_subscribed(BRIEF, false).await;
        west.synced().await;

        assert_eq!(west.subscribed(), [OWN]);
    });
}
