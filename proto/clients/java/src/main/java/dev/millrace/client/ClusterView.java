package dev.millrace.client;

import io.grpc.ManagedChannel;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.OptionalInt;
import java.util.concurrent.TimeUnit;

/**
 * What the client knows of its cluster: the nodes, the leader of each shard, and the shards of
 * queues and topics.
 */
final class ClusterView {
  /**
   * Upper bound for the queues and topics whose shards are remembered. When it is reached, all are
   * looked up again.
   */
  private static final int LOCATED_MAX = 10_000;

  /** A node that fails is avoided for this time, which doubles with each further failure. */
  static final long AVOID_NANOS = TimeUnit.SECONDS.toNanos(1);

  private static final long AVOID_NANOS_MAX = TimeUnit.SECONDS.toNanos(60);

  /** A node that refuses this many calls in a row is avoided, too. */
  static final int REFUSALS_MAX = 3;

  /** A broker at the address that it has for clients. */
  static final class Node {
    final String id;
    final String address;

    /** Null until it is needed. */
    ManagedChannel channel;

    /** Whether the node has answered at this address, ever and since its last failure. */
    boolean wasReached;

    boolean isReached;
    private int refusals;
    private long avoidedUntil;
    private long avoidNanos;

    Node(String id, String address) {
      this.id = id;
      this.address = address;
    }

    boolean isAvoided(long now) {
      return avoidNanos > 0 && now - avoidedUntil < 0;
    }

    /** Whether an attempt has failed, and none has succeeded since. */
    boolean hasFailed() {
      return avoidNanos > 0;
    }

    /**
     * Notes that the node could not be reached, or has refused a call for now. The first refusals
     * are normal while the leader changes. More of them mean that its address leads elsewhere.
     */
    void failed(boolean isUnreachable, long now) {
      refusals++;
      if (isUnreachable || refusals >= REFUSALS_MAX) {
        avoidNanos = Math.clamp(avoidNanos * 2, AVOID_NANOS, AVOID_NANOS_MAX);
        avoidedUntil = now + avoidNanos;
        refusals = 0;
        isReached = false;
      }
    }

    void reached() {
      avoidNanos = 0;
      refusals = 0;
      isReached = true;
      wasReached = true;
    }
  }

  /** A shard, and the node that led it when this was last looked at; null if none was known. */
  static final class Target {
    final int shard;
    private String leader;

    Target(int shard, String leader) {
      this.shard = shard;
      this.leader = leader;
    }
  }

  /** Who reports: the node behind the given server, or a second one. */
  enum Source {
    GIVEN,
    OTHER
  }

  /** Id of the cluster of the given server; empty if it is not known yet. */
  String cluster = "";

  /** Id of the node behind the given server with this index. */
  private String givenNode = "";

  private int givenServer;
  private Map<String, Node> nodes = new HashMap<>();
  private final Map<Integer, String> leaders = new HashMap<>();

  /** The leaders as each source has reported them last. */
  private final Map<Source, Map<Integer, String>> reported = new HashMap<>();

  /** One shard for a queue, one for each partition of a topic. */
  private final Map<String, List<Integer>> shards = new HashMap<>();

  /** Takes over a report. Returns the nodes that are gone or have another address now. */
  List<Node> update(Source source, int server, Protocol.RoutingState state) {
    if (source == Source.GIVEN) {
      cluster = state.clusterId;
      givenNode = state.nodeId;
      givenServer = server;
    } else if (!state.clusterId.equals(cluster)) {
      // A node of another cluster has taken over the address.
      return List.of();
    }
    Map<String, Node> old = nodes;
    nodes = new HashMap<>();
    for (Protocol.RoutingNode node : state.nodes) {
      Node known = old.get(node.nodeId);
      if (known != null && known.address.equals(node.clientAddress)) {
        old.remove(node.nodeId);
      } else {
        known = new Node(node.nodeId, node.clientAddress);
      }
      nodes.put(node.nodeId, known);
    }
    Map<Integer, String> told = new HashMap<>();
    state.leaders.forEach(leader -> told.put(leader.shard, leader.nodeId));
    mergeLeaders(source, told);
    return List.copyOf(old.values());
  }

  /**
   * Takes over what has changed in a report, whichever node reports a change first. What has not
   * changed is ignored, because that node may be behind.
   */
  private void mergeLeaders(Source source, Map<Integer, String> told) {
    Map<Integer, String> before = reported.getOrDefault(source, Map.of());
    Source rest = source == Source.GIVEN ? Source.OTHER : Source.GIVEN;
    Map<Integer, String> other = reported.getOrDefault(rest, Map.of());
    reported.put(source, told);
    before.forEach((shard, leader) -> {
      if (!told.containsKey(shard) && leader.equals(leaders.get(shard))) {
        // The shard has lost its leader. The other node may already know the next one.
        leaders.remove(shard);
        String next = other.get(shard);
        if (next != null && !next.equals(leader)) {
          leaders.put(shard, next);
        }
      }
    });
    told.forEach((shard, leader) -> {
      if (!leaders.containsKey(shard) || !leader.equals(before.get(shard))) {
        leaders.put(shard, leader);
      }
    });
  }

  /** Whether the cluster has more nodes than the one behind the given server. */
  boolean hasOthers() {
    return nodes.keySet().stream().anyMatch(id -> !id.equals(givenNode));
  }

  boolean isGiven(Node node) {
    return node.id.equals(givenNode);
  }

  /** The nodes that are not behind the given server, and not avoided. */
  List<Node> others(long now) {
    List<Node> others = new ArrayList<>(nodes.values());
    others.removeIf(node -> isGiven(node) || node.isAvoided(now));
    return others;
  }

  List<Node> nodes() {
    return List.copyOf(nodes.values());
  }

  /** The leader of a shard; null if it is not known, or is behind the given server in use. */
  Node leaderElsewhere(int shard, int server) {
    String leader = leaders.get(shard);
    return leader == null || isLedByGiven(shard, server) ? null : nodes.get(leader);
  }

  /** Whether the leader of a shard is behind the given server in use. */
  boolean isLedByGiven(int shard, int server) {
    return givenNode.equals(leaders.get(shard)) && server == givenServer;
  }

  Target target(int shard) {
    return new Target(shard, leaders.get(shard));
  }

  /** Whether another node leads than at the last look. */
  boolean hasMoved(Target target) {
    String leader = target == null ? null : leaders.get(target.shard);
    if (leader == null || leader.equals(target.leader)) {
      return false;
    }
    boolean wasKnown = target.leader != null;
    target.leader = leader;
    return wasKnown;
  }

  /** The shard of a queue, or of a partition of a topic, if it is remembered. */
  OptionalInt shard(String address, int partition) {
    List<Integer> found = shards.getOrDefault(address, List.of());
    return partition < found.size() ? OptionalInt.of(found.get(partition)) : OptionalInt.empty();
  }

  void remember(String address, List<Integer> found) {
    if (shards.size() >= LOCATED_MAX) {
      shards.clear();
    }
    shards.put(address, List.copyOf(found));
  }

  /** Forgets all shards, because a queue or topic was not found in its shard. */
  void forgetShards() {
    shards.clear();
  }
}
