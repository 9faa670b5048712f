"""Tests the client's view of its cluster."""

from typing import Any

from millrace_client import _wire
from millrace_client._routing import _escaped
from millrace_client._view import View


def state(leader: str | None, told_by: str = "a") -> Any:
    """The report of a node about the nodes `a` and `b`, and the leader of shard 3."""
    nodes = [{"node_id": name, "client_address": f"{name}:7070"} for name in ("a", "b")]
    leaders = [{"shard": 3, "node_id": leader}] if leader else []
    return _wire.RoutingState(cluster_id="c", node_id=told_by, nodes=nodes, leaders=leaders)


def test_news_of_a_leader_count_whoever_has_them_first() -> None:
    view = View()
    view.update(state("a"), 0)
    view.update(state("a", "b"), None)
    # The configured node stands still while the other one goes through an election.
    view.update(state(None, "b"), None)
    view.update(state("b", "b"), None)
    assert view.leaders == {3: "b"}
    # When the configured node continues, it first repeats its old report.
    for leader in ("a", None):
        view.update(state(leader), 0)
        assert view.leaders == {3: "b"}
    view.update(state("b"), 0)
    view.update(state(None, "b"), None)
    view.update(state(None), 0)
    assert view.leaders == {}


def test_the_report_of_another_cluster_is_ignored() -> None:
    view = View()
    view.update(state("a"), 0)
    other = state("b", "b")
    other.cluster_id = "another"
    view.update(other, None)
    assert view.leaders == {3: "a"}


def test_a_node_that_cannot_be_reached_is_avoided_for_longer_each_time() -> None:
    view = View()
    view.update(state("b"), 0)
    assert view.has_several_nodes()
    node = view.nodes["b"]
    node.avoid(100)
    assert (view.others(100.9), view.others(101)) == ([], ["b"])
    node.avoid(101)
    # A report about leaders does not change what is known about the connection.
    view.update(state("b"), 0)
    assert view.nodes["b"].avoided_until == 103
    node.succeeded()
    node.avoid(103)
    assert node.avoided_until == 104
    moved = state("b")
    moved.nodes[1].client_address = "b:7071"
    view.update(moved, 0)
    assert view.others(0) == ["b"]


def test_shards_are_remembered_up_to_a_limit() -> None:
    view = View()
    view.remember("topic/a/t", [1, 2])
    assert [view.shard("topic/a/t", partition) for partition in range(3)] == [1, 2, None]
    for number in range(10_000):
        view.remember(f"queue/a/{number}", [1])
    assert view.shard("topic/a/t", 0) is None


def test_the_id_of_a_cluster_fits_into_a_header() -> None:
    assert _escaped("ört'lich\t\\") == r"\u{f6}rt\'lich\t\\"
