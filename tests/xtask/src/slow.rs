//! Tests that take many seconds in an unoptimised build, as filters of nextest. The long areas
//! `faults`, `link` and `properties` run them in full. A test that is renamed drops out of these
//! lists, and runs in full for every change.

use std::process::Command;

/// Tests whose number of cases [`shorten`] can set.
pub(crate) const PROPERTIES: &str = "\
    package(millrace-engine) & ( \
        test(::a_damaged_snapshot_is_refused_or_works) \
        | test(::a_partition_does_what_a_list_does) \
        | test(::a_queue_does_what_the_napkin_says) \
        | test(::chunks_do_what_a_tree_does_) \
        | test(::ids_are_known_for_their_window_and_no_longer) \
        | test(::no_decoded_entry_makes_a_shard_panic) \
        | test(::sessions_follow_the_rules_of_mqtt) \
        | test(::what_is_due_happens_alike_in_a_tick_) \
        | test(::what_is_neither_wanted_nor_there_) \
        | test(::what_shards_are_told_step_by_step_)) \
    | package(millrace-node) & test(::everything_comes_to_be_where_it_belongs) \
    | package(millrace-replica) & ( \
        test(::no_acknowledged_entry_is_lost_and_all_replicas_agree) \
        | test(::no_message_panics)) \
    | package(millrace-storage) & ( \
        test(::a_crash_anywhere_loses_nothing_and_brings_nothing_back) \
        | test(::what_is_acknowledged_comes_back_and_nothing_is_invented))";

/// Faults of real processes. For every change, another client or a similar case meets each fault.
pub(crate) const FAULTS: &str = "\
    binary(suite) & ( \
        test(/^fronts::(amqp1|kafka|mqtt|sqs)::a_killed_leader_loses_nothing$/) \
        | test(/^backup::clients::.*_of_one_broker$/) \
        | test(/^crash::acknowledged_messages_survive_kills_/) \
        | test(/^frozen_broker::a_thawed_broker_(hides|streams)_no_message_/) \
        | test(/^full_disk::a_full_disk_refuses_publishes_/) \
        | test(/^group_readers::members_handle_each_message_once_and_a_rolling_/) \
        | test(/^link::a_link_goes_on_without_the_broker_that_it_names$/) \
        | test(/^lost_shards::a_broker_that_wakes_up_/) \
        | test(/^quorum::(without_a_majority|a_leader_that_is_cut_off|a_followers_full_disk)_/) \
        | test(/^recovery::/) \
        | test(/^replicated::killed_leaders_/) \
        | test(/^without_replica::.*_is_frozen$/))";

/// Tests that run two linked clusters, most of them for minutes of simulated time.
pub(crate) const LINKS: &str = "\
    package(millrace-node) & ( \
        test(/cluster::links::(a_promotion_can|garbled|recreated|rounds_go_on)/) \
        | test(/cluster::links::(deleted|diverged|exchanges|full|members|promotions)::/) \
        | test(/cluster::links::(replication|retention|rolled_back|state|workers)::/)) \
    | package(millrace-server) & test(/^kafka::handover::/)";

/// Tests of a fixed size: they fill something to its limit, try every byte, operation or pair of
/// settings, or wait out a long time without a leader.
pub(crate) const EXHAUSTIVE: &str = "\
    package(millrace-crds) & test(::the_time_of_a_check_grows_no_faster_) \
    | package(millrace-engine) & ( \
        test(/^reference::(copies|dead_letters|redriven_messages)_follow_the_rules/) \
        | test(::each_message_is_stored_once_whatever_is_lost) \
        | test(::ids_beyond_their_limit_are_refused_) \
        | test(::a_million_ids_an_hour_) \
        | test(::a_full_namespace_takes_nothing_new_) \
        | test(::a_full_shard_forgets_the_producer_) \
        | test(::a_shard_full_of_ids_) \
        | test(::ten_million_open_records_) \
        | test(::objects_of_a_cluster_are_limited_) \
        | test(::undecided_batches_are_bounded_) \
        | test(::ten_thousand_bindings_are_made_one_by_one_)) \
    | package(millrace-node) & ( \
        test(::a_receiver_that_crashes_anywhere_) \
        | test(::a_single_node_shows_everything_or_names_what_is_missing_) \
        | test(::the_replay_may_begin_with_a_checkpoint_after_any_entry) \
        | test(/recorded::serving::(a_journal_alone|checkpoints_and_the_journal)_/) \
        | test(/cluster::client_sessions::leaderless::/) \
        | test(::messages_of_other_protocols_wait_for_disk_space_) \
        | test(::routed_dead_letters_arrive_once_and_in_order_whenever_) \
        | test(::what_no_transfer_continues_from_is_removed_) \
        | test(::a_connection_gets_each_message_once_and_in_order_while_its_shard_) \
        | test(::wills_of_a_killed_node_leave_in_batches_) \
        | test(::a_shard_is_not_needed_after_its_last_lasting_session_) \
        | test(::letters_for_a_stored_topic_that_is_away_) \
        | test(::letters_for_a_queue_that_is_away_) \
        | test(::each_replica_takes_at_most_twice_its_live_bytes_) \
        | test(::letters_outlast_a_full_disk_and_the_deletion_) \
        | test(::clients_that_do_not_read_stay_within_a_budget_) \
        | test(::ten_thousand_sessions_return_from_a_dead_node_)) \
    | package(millrace-operator) & ( \
        test(/^brokers::processes::/) \
        | test(::every_history_ends_stable_) \
        | test(::any_field_may_be_changed_by_admission) \
        | test(::nothing_of_a_cluster_can_take_the_place_)) \
    | package(millrace-server) & ( \
        test(::one_cluster_comes_to_be_whoever_dies_) \
        | test(/^leader_wait::|^entrances::without_a_leader$/) \
        | test(::a_claim_waits_for_the_verdict_on_an_owner_) \
        | test(::the_queues_of_a_node_that_stays_away_) \
        | test(::a_transaction_is_sent_after_the_topics_of_its_group_) \
        | test(::copies_from_another_namespace_wait_at_the_quota_) \
        | test(::at_level_5_letters_that_cannot_leave_) \
        | test(::pages_have_room_in_an_answer_) \
        | test(::thousands_of_declarations_) \
        | test(::thousands_of_forwarded_consumers_) \
        | test(::what_differs_is_cut_where_a_delta_would_have_too_many_)) \
    | package(millrace-storage) & ( \
        test(::a_tail_torn_at_any_byte_) \
        | test(linking::crashes::a_kill_at_any_operation_) \
        | test(linking::crashes::a_loss_of_) \
        | test(snapshot::tests::crashes::one_that_has_a_state))";

/// Makes the tests of [`PROPERTIES`] try only their first cases.
pub(crate) fn shorten(tests: &mut Command) {
    // The macro `proptest!` prefers this variable to the number in a test's configuration.
    tests.env("PROPTEST_CASES", "24");
    tests.env("MILLRACE_REPLICA_SEEDS", "0..20");
}
