//! Clients that connect to a restored cluster while it is held.

use super::*;

#[test]
fn a_client_of_a_held_cluster_gets_stored_and_live_messages_only_after_the_hold() {
    with_fleet(305, |fleet| async move {
        let mut first = fleet.subscriber(0, lasting("a"), Qos::AtLeastOnce).await;
        fleet.send(0, "unacknowledged", Qos::AtLeastOnce).await;
        fleet.stored(&mut first).await;
        fleet.restore_held().await;
        drop(first);

        let mut session = fleet.connect(0, lasting("a")).await;
        assert!(session.is_resumed());
        fleet.send(0, "live", Qos::AtMostOnce).await;
        fleet.assert_quiet(&mut session).await;

        assert_eq!(fleet.broker(0).resume_all().await, Ok(true));
        let mut texts = BTreeSet::new();
        for _ in 0..2 {
            texts.insert(match fleet.event(&mut session).await {
                ClientEvent::Live(delivery) => text_of(&delivery.message),
                ClientEvent::Stored(stored) => text_of(&stored.delivery.message),
                other => panic!("{other:?}"),
            });
        }
        assert_eq!(Vec::from_iter(texts), ["live", "unacknowledged"]);
    });
}
