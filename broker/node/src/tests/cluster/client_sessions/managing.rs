//! Tests of listing, describing and deleting sessions.

use futures::future::join_all;

use super::*;
use crate::services::client_sessions::managing::ClientSearch;

#[test]
fn pages_have_each_session_once_in_order_and_the_first_has_the_totals() {
    with_fleet(451, |fleet| async move {
        let ids: Vec<String> = (0..9_000).map(|it| format!("d{it:04}")).collect();
        let mut sessions = join_all(ids.iter().map(|id| fleet.connect(0, lasting(id)))).await;
        let last = sessions.pop().unwrap();
        last.disconnect(Farewell::Normal, None).await;
        let broker = fleet.broker(1);
        let (exchanges, silent) = broker.client_exchanges().await.unwrap();
        assert_eq!((&exchanges[..], &silent[..]), (&[exchange()][..], &[][..]));
        let mut search = ClientSearch {
            exchanges,
            sessions_max: 1_000,
            ..ClientSearch::default()
        };

        let absent = ClientSearch {
            is_connected: Some(false),
            text: "99".into(),
            ..search.clone()
        };
        let absent = broker.search_clients(absent).await.unwrap();
        assert_eq!(absent.totals.sessions, 1);
        assert_eq!(absent.sessions[0].client_id, "d8999");

        let mut page = broker.search_clients(search.clone()).await.unwrap();
        assert_eq!(
            (page.totals.sessions, page.totals.connected),
            (9_000, 8_999)
        );
        let mut listed = Vec::new();
        loop {
            listed.extend(page.sessions.into_iter().map(|it| it.client_id));
            if !page.has_more {
                break;
            }
            search.after = listed.last().map(|id| (exchange(), id.clone()));
            page = broker.search_clients(search.clone()).await.unwrap();
        }
        assert_eq!(listed, ids);
    });
}

#[test]
fn a_session_that_is_deleted_loses_its_connection_and_its_inbox() {
    with_fleet(452, |fleet| async move {
        let [leader, node, other] = fleet.around("c").await;
        let connect = fleet.with_will("c");
        let mut session = fleet.subscriber(node, connect, Qos::AtLeastOnce).await;
        let message = fleet.live_message("a.x", "1", Qos::AtLeastOnce);
        let published_at = message.published_at;
        fleet.send_live(leader, message).await;
        let broker = fleet.broker(other);
        let details = broker.describe_client(&exchange(), "c").await.unwrap();
        assert_eq!(details.will().unwrap().subject, "will");
        assert_eq!(details.oldest_at, Some(published_at));
        assert_eq!(details.subscriptions, [to("a.#", Qos::AtLeastOnce)]);

        let deleted = broker.delete_client(&exchange(), "c").await.unwrap();

        assert_eq!(
            (deleted.node, deleted.inbox_messages),
            (Some(fleet.id(node)), 1)
        );
        let end = session.next_event(Want::OnlyEnd).await;
        assert_eq!(end, ClientEvent::Ended(SessionEnd::Deleted));
        let again = broker.delete_client(&exchange(), "c").await;
        assert_eq!(again.unwrap_err().code, ErrorCode::NoSuchSession);
        assert!(!fleet.connect(node, lasting("c")).await.is_resumed());
    });
}
