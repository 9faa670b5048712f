package dev.millrace.client;

import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import java.util.function.Consumer;

/**
 * Finds out whether servers answer, and tells the program whether any does. All methods run on the
 * client's loop, and so do the callbacks of their results.
 */
final class Probes {
  private static final long PROBE_NANOS = TimeUnit.SECONDS.toNanos(1);

  private final Connection connection;
  private final Map<Server, CompletableFuture<Boolean>> verdicts = new HashMap<>();

  /** Null if the program has none. */
  private Consumer<Boolean> listener;

  /** What the listener was told last; null at first. */
  private Boolean isConnected;

  /** Set from a failure until a broker answers, or none has. */
  private Object doubt;

  Probes(Connection connection, Consumer<Boolean> listener) {
    this.connection = connection;
    this.listener = listener;
  }

  /**
   * Whether a server fails a probe that another broker answers. That broker then replaces it, if it
   * is the given server. Calls on the same connection share a probe.
   */
  CompletableFuture<Boolean> isSilent(Server server) {
    List<Server> others = connection.besides(server);
    if (others.isEmpty()) {
      return CompletableFuture.completedFuture(false);
    }
    CompletableFuture<Boolean> verdict = verdicts.get(server);
    if (verdict == null) {
      verdict =
          probe(server)
              .thenCompose(failure ->
                  isUnanswered(failure)
                      ? firstToAnswer(others)
                      : CompletableFuture.completedFuture(null))
              .thenApply(other -> judged(server, other));
      verdicts.put(server, verdict);
    }
    return verdict;
  }

  private boolean judged(Server suspect, Server other) {
    connection.loop().alarm(() -> verdicts.remove(suspect)).after(Watchdog.TICK_NANOS);
    if (other != null) {
      connection.replace(suspect, other);
    }
    return other != null;
  }

  private static boolean isUnanswered(Throwable failure) {
    return failure instanceof MillraceException known
        ? known.reason().equals(MillraceException.CONNECTION_LOST)
        : failure != null;
  }

  /** The result is null if the server answers in time, and the failure otherwise. */
  private CompletableFuture<Throwable> probe(Server server) {
    return connection
        .probe(server)
        .orTimeout(PROBE_NANOS, TimeUnit.NANOSECONDS)
        .handleAsync((state, failure) -> failure, connection.loop());
  }

  /** Probes servers at the same time. The result is null if all fail. */
  private CompletableFuture<Server> firstToAnswer(List<Server> servers) {
    CompletableFuture<Server> first = new CompletableFuture<>();
    CompletableFuture<?>[] all = new CompletableFuture<?>[servers.size()];
    for (int place = 0; place < all.length; place++) {
      Server server = servers.get(place);
      all[place] = probe(server).thenApply(failure -> failure == null && first.complete(server));
    }
    CompletableFuture.allOf(all).thenRun(() -> first.complete(null));
    return first;
  }

  void answered() {
    tell(true);
  }

  /** Notes that a server cannot be reached. The loss of one broker is no loss of the cluster. */
  void lost() {
    if (listener != null && doubt == null && !Boolean.FALSE.equals(isConnected)) {
      Object asked = new Object();
      doubt = asked;
      firstToAnswer(connection.besides(null))
          .thenAccept(server -> {
            if (asked.equals(doubt)) {
              tell(server != null);
            }
          });
    }
  }

  void close() {
    listener = null;
  }

  private void tell(boolean state) {
    doubt = null;
    Consumer<Boolean> told = listener;
    if (told != null && !Boolean.valueOf(state).equals(isConnected)) {
      isConnected = state;
      // An exception of the program must not look like one of the call that has brought the news.
      connection.loop().execute(() -> told.accept(state));
    }
  }
}
