package dev.millrace.client;

/**
 * The way of a stream, and the shard that it was chosen for.
 *
 * @param node the node that gets the stream at its own address; null for the given server
 * @param target null if the stream is not about one queue or topic
 * @param isLeader whether the server is known to lead the shard of the target
 */
record Route(ClusterView.Node node, ClusterView.Target target, boolean isLeader) {
  /** The given server, which forwards what others lead. */
  static final Route GIVEN = new Route(null, null, false);

  /** The route to a node, for a call that is not about one queue or topic. */
  static Route to(ClusterView.Node node) {
    return new Route(node, null, false);
  }

  boolean isDirect() {
    return node != null;
  }
}
