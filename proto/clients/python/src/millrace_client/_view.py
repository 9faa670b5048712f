"""The client's view of its cluster: nodes, leaders, and the shards of queues and topics."""

from typing import Any

_SHARDS_REMEMBERED_MAX = 10_000
"""If more addresses are used, all are forgotten and looked up again."""
_AVOID_SECONDS = (1.0, 60.0)
"""Time for which a node is avoided after a failure. It doubles with each further one."""


class Node:
    """A broker of the cluster, and whether this client can reach it."""

    __slots__ = ("_avoid_next", "address", "avoided_until", "failures", "is_ready")

    def __init__(self, address: str) -> None:
        self.address = address
        self.is_ready = False
        """Whether it has answered at its address, and no call there has failed since."""
        self.failures: int | None = 0
        """Failed attempts to connect; None once the node has answered."""
        self.avoided_until = 0.0
        self._avoid_next = _AVOID_SECONDS[0]

    @property
    def is_foreign(self) -> bool:
        """Whether it has only ever failed to answer: its address may not be for this network."""
        return bool(self.failures)

    def greeted(self) -> None:
        """Notes that the node has answered at its address."""
        self.is_ready, self.failures = True, None

    def avoid(self, now: float) -> None:
        """Avoids the node for a while, because a call there has failed."""
        self.is_ready = False
        self.avoided_until = now + self._avoid_next
        self._avoid_next = min(self._avoid_next * 2, _AVOID_SECONDS[1])

    def succeeded(self) -> None:
        """Notes that a call has succeeded, so that the next failure counts as the first."""
        self._avoid_next = _AVOID_SECONDS[0]


class View:
    """What two nodes report: the one behind the configured server, and another one."""

    def __init__(self) -> None:
        self.cluster = ""
        self.configured = ("", 0)
        """The node behind the configured server, and the index of that server."""
        self.nodes: dict[str, Node] = {}
        self.leaders: dict[int, str] = {}
        self._reported: list[dict[int, str]] = [{}, {}]
        """The leaders as each of the two nodes reported them last."""
        self._shards: dict[str, list[int]] = {}

    def update(self, state: Any, server: int | None) -> None:
        """Takes over the report of the configured server with this index; None: of the other node.

        Keeps what is known about nodes whose addresses have not changed.
        """
        if server is not None:
            self.cluster, self.configured = state.cluster_id, (state.node_id, server)
        elif state.cluster_id != self.cluster:
            # A node of another cluster has taken over the address.
            return
        old, self.nodes = self.nodes, {}
        for node in state.nodes:
            known = old.get(node.node_id)
            is_same = known is not None and known.address == node.client_address
            self.nodes[node.node_id] = (known if is_same else None) or Node(node.client_address)
        leaders = {leader.shard: leader.node_id for leader in state.leaders}
        self._merge(0 if server is not None else 1, leaders)

    def others(self, now: float) -> list[str]:
        """Returns the nodes that are not behind the configured server and are not avoided."""
        nodes = self.nodes.items()
        return [
            name for name, node in nodes if name != self.configured[0] and now >= node.avoided_until
        ]

    def has_several_nodes(self) -> bool:
        """Whether the cluster has other nodes than that of the configured server."""
        return any(name != self.configured[0] for name in self.nodes)

    def shard(self, address: str, partition: int) -> int | None:
        """Returns the shard of a queue, or of a partition of a topic, if it is remembered."""
        shards = self._shards.get(address, ())
        return shards[partition] if partition < len(shards) else None

    def remember(self, address: str, shards: list[int]) -> None:
        """Remembers the shard of a queue, or the shards of a topic's partitions."""
        if len(self._shards) >= _SHARDS_REMEMBERED_MAX:
            self._shards.clear()
        self._shards[address] = shards

    def forget_shards(self) -> None:
        """Forgets all shards, because a queue or topic was not found."""
        self._shards.clear()

    def _merge(self, source: int, new: dict[int, str]) -> None:
        """Takes over changes, whichever node reports them first.

        An unchanged report is ignored, because its node may be behind.
        """
        old, other = self._reported[source], self._reported[1 - source]
        self._reported[source] = new
        for shard in old.keys() - new.keys():
            # The other node may already know the next leader.
            if self.leaders.get(shard) == old[shard]:
                del self.leaders[shard]
                if other.get(shard, old[shard]) != old[shard]:
                    self.leaders[shard] = other[shard]
        for shard, leader in new.items():
            if old.get(shard) != leader or shard not in self.leaders:
                self.leaders[shard] = leader
