//! Queues that are deleted or declared between a promotion and the way back.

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
    east.follows().await;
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
