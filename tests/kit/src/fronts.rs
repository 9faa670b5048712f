//! The scenarios that every protocol must pass, on three real nodes and judged by the ledger.
//!
//! A front joins with a [`Front`], which opens its port and says how its clients differ, and a
//! [`Driver`] around a real client. For a client in another language, [`Subprocess`] is that
//! driver. Then `millrace_test_kit::scenarios!(TheFront);` makes one test of each scenario, and
//! `bad_days!` does the same for the [`mod@bad_days`].

mod actor;
pub mod bad_days;
mod driver;
mod fixture;
mod load;
pub mod scenarios;
mod service;
mod subprocess;

pub use self::actor::{Actor, Held, Record};
pub use self::driver::{
    Answer, Connection, Driver, Front, Habits, Outgoing, Queue, QueueKind, Receipt, Refusal, Taken,
};
pub use self::fixture::{NAMESPACE, STRICT};
pub use self::service::Service;
pub use self::subprocess::Subprocess;

/// Defines one test for each scenario, with the given [`Front`].
#[macro_export]
macro_rules! scenarios {
    ($front:ty) => {
        $crate::scenarios!(
            $front:
            a_killed_leader_loses_nothing,
            a_rolling_restart_loses_nothing,
            a_failed_batch_is_retried_and_then_dead,
            the_batch_of_a_dead_consumer_goes_to_its_successor,
            default_rights_admit_only_the_own_namespace,
            a_quota_refuses_until_messages_are_consumed
        );
    };
    ($front:ty: $($scenario:ident),+) => {$(
        #[tokio::test(flavor = "multi_thread")]
        async fn $scenario() -> anyhow::Result<()> {
            $crate::fronts::scenarios::$scenario::<$front>().await
        }
    )+};
}

/// Defines the module `bad_days` with one test for each bad day, with the given [`Front`].
#[macro_export]
macro_rules! bad_days {
    ($front:ty) => {
        mod bad_days {
            $crate::bad_days!(
                $front:
                its_broker_is_killed,
                its_broker_is_frozen,
                its_broker_is_cut_off,
                another_broker_is_killed,
                another_broker_is_frozen,
                another_broker_is_cut_off,
                its_queue_is_full,
                its_dead_letter_queue_is_full,
                its_quota_is_full,
                the_disks_are_full,
                it_stalls_deliveries_and_requests,
                a_neighbour_holds_all_that_it_may
            );
        }
    };
    ($front:ty: $($day:ident),+) => {$(
        #[tokio::test(flavor = "multi_thread")]
        async fn $day() -> anyhow::Result<()> {
            $crate::fronts::bad_days::$day::<$front>().await
        }
    )+};
}
