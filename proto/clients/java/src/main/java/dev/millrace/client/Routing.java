package dev.millrace.client;

import dev.millrace.client.ClusterView.Node;
import dev.millrace.client.ClusterView.Source;
import io.grpc.MethodDescriptor;
import io.grpc.MethodDescriptor.MethodType;
import java.lang.System.Logger;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.OptionalInt;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.TimeUnit;
import java.util.function.BiConsumer;
import java.util.function.Consumer;

/**
 * Finds the leader of each queue and topic, so that streams go there directly. They go to the given
 * server whenever the leader is not known or cannot be reached. The given server forwards them. All
 * methods run on the client's loop.
 */
final class Routing {
  static final MethodDescriptor<
          Wire.Sized<Protocol.RoutingRequest>, Wire.Sized<Protocol.RoutingState>>
      WATCH =
          Wire.method(
              MethodType.SERVER_STREAMING,
              "Routing/WatchMetadata",
              Protocol.RoutingRequest::read,
              Protocol.RoutingState::read);

  /**
   * Time limit for the first report, for the place of a queue, and for the first answer of a node.
   * Streams wait for it once, and then go to the given server. Tests lengthen it.
   */
  static volatile long answerNanos = TimeUnit.SECONDS.toNanos(1);

  /** Time until a server without the calls for routing is asked again. It may be upgraded. */
  private static final long UNIMPLEMENTED_NANOS = TimeUnit.MINUTES.toNanos(5);

  /** Time until another node is watched, if the last one could not be reached. */
  private static final long OTHER_NANOS = TimeUnit.SECONDS.toNanos(2);

  private static final long OTHER_NANOS_MAX = TimeUnit.SECONDS.toNanos(60);

  final ClusterView view = new ClusterView();

  private final Connection connection;
  private final boolean isDirect;

  /** Streams that wait for the first report; null after it, or after the first failure. */
  private List<Runnable> learning = new ArrayList<>();

  private final Loop.Alarm learned;
  private boolean isWatching;

  /** Alarms that begin another attempt. They ring at once when another node leads. */
  private final Map<Loop.Alarm, ClusterView.Target> attempts = new HashMap<>();

  /** Streams that wait for the first answer of a node at its own address. */
  private final Map<Node, List<Consumer<Boolean>>> probes = new HashMap<>();

  private boolean hasNoted;
  private final Watch given;
  private final Watch other;
  private boolean isClosed;

  Routing(Connection connection, boolean isDirect) {
    this.connection = connection;
    this.isDirect = isDirect;
    learned = connection.loop().alarm(this::stopLearning);
    given = new Watch(Source.GIVEN);
    other = new Watch(Source.OTHER);
  }

  /** Chooses the route to the leader of a queue or partition, at once or within seconds. */
  void route(String address, int partition, Consumer<Route> chosen) {
    if (!isDirect) {
      chosen.accept(Route.GIVEN);
    } else if (learning != null) {
      learning.add(() -> route(address, partition, chosen));
      if (!isWatching) {
        isWatching = true;
        learned.after(answerNanos);
        given.open();
      }
    } else if (!view.hasOthers()) {
      chosen.accept(Route.GIVEN);
    } else {
      OptionalInt shard = view.shard(address, partition);
      if (shard.isPresent()) {
        choose(shard.getAsInt(), chosen);
      } else {
        locate(address, partition, chosen);
      }
    }
  }

  void close() {
    isClosed = true;
    given.opening.cancel();
    other.opening.cancel();
    stopLearning();
  }

  private void stopLearning() {
    List<Runnable> waiting = learning;
    learning = null;
    learned.cancel();
    if (waiting != null) {
      waiting.forEach(Runnable::run);
    }
  }

  private void locate(String address, int partition, Consumer<Route> chosen) {
    Protocol.LocateRequest request = new Protocol.LocateRequest();
    request.addresses.add(address);
    ask(
        Route.GIVEN,
        TopicEnds.LOCATE,
        request,
        (answer, failure) -> {
          if (answer != null && answer.located.size() == 1) {
            view.remember(address, answer.located.getFirst().shards);
          }
          OptionalInt shard = view.shard(address, partition);
          if (shard.isPresent()) {
            choose(shard.getAsInt(), chosen);
          } else {
            chosen.accept(Route.GIVEN);
          }
        });
  }

  /** Asks a broker. Its answer, or an error, arrives on the loop within the time limit. */
  private <F extends WireWriter.Part, R extends WireWriter.Part> void ask(
      Route route,
      MethodDescriptor<Wire.Sized<F>, Wire.Sized<R>> method,
      F question,
      BiConsumer<R, Throwable> heard) {
    connection
        .ask(route, method, question)
        .orTimeout(answerNanos, TimeUnit.NANOSECONDS)
        .whenCompleteAsync(heard, connection.loop());
  }

  private void choose(int shard, Consumer<Route> chosen) {
    ClusterView.Target target = view.target(shard);
    Route given = new Route(null, target, view.isLedByGiven(shard, connection.server()));
    Node leader = view.leaderElsewhere(shard, connection.server());
    if (leader == null || leader.isAvoided(System.nanoTime())) {
      chosen.accept(given);
    } else if (leader.isReached) {
      chosen.accept(new Route(leader, target, true));
    } else if (leader.hasFailed() && !leader.wasReached) {
      // Nobody waits twice for an address that cannot be reached from here.
      probe(leader, isReached -> {});
      chosen.accept(given);
    } else {
      probe(
          leader, isReached -> chosen.accept(isReached ? new Route(leader, target, true) : given));
    }
  }

  /** Finds out whether a node can be reached at its own address, and whether it is that node. */
  private void probe(Node node, Consumer<Boolean> found) {
    List<Consumer<Boolean>> waiting = probes.get(node);
    if (waiting != null) {
      waiting.add(found);
      return;
    }
    probes.put(node, new ArrayList<>(List.of(found)));
    ask(
        Route.to(node),
        FeatureLevel.METADATA,
        new Protocol.RoutingRequest(),
        (state, failure) -> {
          boolean isReached = state != null && state.nodeId.equals(node.id);
          if (isReached) {
            node.reached();
          } else {
            unreachable(node, failure);
          }
          probes.remove(node).forEach(one -> one.accept(isReached));
        });
  }

  private void unreachable(Node node, Throwable failure) {
    node.failed(true, System.nanoTime());
    connection.disconnect(node);
    if (!hasNoted && !node.wasReached) {
      hasNoted = true;
      String text =
          "a broker cannot be reached at its own address {0}, so the given server forwards what is"
              + " meant for it: {1}";
      String cause =
          failure == null
              ? "another node answers there"
              : failure instanceof MillraceException ? failure.getMessage() : "no answer in time";
      Connection.LOG.log(Logger.Level.INFO, text, node.address, cause);
    }
  }

  /** Begins another attempt after this time, or as soon as another node leads. */
  void again(Loop.Alarm attempt, Route route, long nanos) {
    attempt.after(nanos);
    attempts.keySet().removeIf(alarm -> !alarm.isSet());
    if (route != null && route.target() != null) {
      attempts.put(attempt, route.target());
    }
  }

  private void update(Source source, int server, Protocol.RoutingState state) {
    view.update(source, server, state).forEach(connection::disconnect);
    connection.noteLevel(state.featureLevel);
    stopLearning();
    connection.leadersChanged();
    for (Map.Entry<Loop.Alarm, ClusterView.Target> entry : List.copyOf(attempts.entrySet())) {
      if (view.hasMoved(entry.getValue())) {
        attempts.remove(entry.getKey());
        if (entry.getKey().isSet()) {
          entry.getKey().after(0);
        }
      }
    }
    other.isWanted();
  }

  /**
   * Follows the reports of a server. The second one knows the next leader if the given server
   * stands still, or is cut off from the others.
   */
  private final class Watch implements Stream.Listener<Protocol.RoutingState> {
    private final Source source;
    private final Loop.Alarm opening;
    private final Backoff backoff = new Backoff();
    private Stream<Protocol.RoutingRequest, Protocol.RoutingState> stream;
    private Node node;
    private int server;
    private long pause = OTHER_NANOS;

    Watch(Source source) {
      this.source = source;
      opening = connection.loop().alarm(this::open);
    }

    /** Watches a second node if there is one, and another one if it is behind the given server. */
    void isWanted() {
      if (stream != null && view.isGiven(node)) {
        stream.cancel();
        stream = null;
      }
      if (stream == null && !opening.isSet()) {
        open();
      }
    }

    private void open() {
      if (source == Source.GIVEN) {
        open(Route.GIVEN);
        return;
      }
      List<Node> others = view.others(System.nanoTime());
      if (!others.isEmpty()) {
        // A random choice, so that not all clients watch the same node.
        node = others.get(ThreadLocalRandom.current().nextInt(others.size()));
        Node chosen = node;
        opening.after(pause);
        probe(
            chosen,
            isReached -> {
              if (isReached && stream == null) {
                opening.cancel();
                open(Route.to(chosen));
              } else {
                pause = Math.min(pause * 2, OTHER_NANOS_MAX);
              }
            });
      } else if (view.hasOthers() && !isClosed) {
        // All other nodes are avoided for now.
        opening.after(pause);
      }
    }

    private void open(Route route) {
      server = connection.server();
      try {
        stream = connection.openExactly(route, WATCH, this);
      } catch (MillraceException failure) {
        stopLearning();
        return;
      }
      stream.send(new Protocol.RoutingRequest());
      stream.finish();
    }

    @Override
    public void heard(Protocol.RoutingState state, int bytes) {
      backoff.reset();
      pause = OTHER_NANOS;
      update(source, server, state);
    }

    @Override
    public void writable() {
      // Nothing to do: the only frame was already sent.
    }

    @Override
    public void ended(MillraceException error) {
      Stream<?, ?> last = stream;
      stream = null;
      if (isClosed) {
        return;
      }
      stopLearning();
      boolean isOld = error != null && error.reason().equals("UNIMPLEMENTED");
      if (error != null && error.isTransient()) {
        connection.failed(last, error);
      }
      if (source == Source.OTHER) {
        opening.after(pause);
      } else {
        opening.after(isOld ? UNIMPLEMENTED_NANOS : backoff.next(Optional.empty()));
      }
    }
  }
}
