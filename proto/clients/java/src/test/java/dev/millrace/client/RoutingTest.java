package dev.millrace.client;

import static dev.millrace.client.FakeBroker.until;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.net.InetAddress;
import java.net.ServerSocket;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.Base64;
import java.util.List;
import java.util.Set;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.logging.Handler;
import java.util.logging.LogRecord;
import java.util.logging.Logger;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.io.TempDir;

/** Tests to which broker streams go, and when they move. */
@Timeout(60)
class RoutingTest {
  private static final Message ORDER = Message.of("5 EUR");

  private static final long ANSWER_NANOS = Routing.answerNanos;

  @AfterEach
  void restoreTimeLimit() {
    Routing.answerNanos = ANSWER_NANOS;
  }

  private static long millis(Runnable task) {
    long begun = System.nanoTime();
    task.run();
    return Duration.ofNanos(System.nanoTime() - begun).toMillis();
  }

  @Test
  void streamsGoToTheLeaderAndFollowIt() throws Exception {
    // On a busy machine, streams would otherwise take the detour through the given server.
    Routing.answerNanos = Duration.ofSeconds(30).toNanos();
    try (FakeCluster cluster = new FakeCluster("a", "b", "c")) {
      cluster.lead("a");
      try (Client client = Client.connect(cluster.broker("b").url());
          Deliveries orders = client.consume("queue/billing")) {
        Delivery held = orders.next(Duration.ofSeconds(30)).orElseThrow();
        client.publish("queue/billing", ORDER);
        FakeBroker old = cluster.broker("a");
        assertEquals("a@\\u{f6}", old.publishing.get(0).header("millrace-to"));

        cluster.lead("c");
        FakeBroker next = cluster.broker("c");
        until(() -> next.consuming.size() == 1 && !next.consuming.get(0).frames.isEmpty());
        assertEquals(List.of("held"), next.consuming.get(0).frames.get(0).open.held);
        client.publish("queue/billing", ORDER);
        assertEquals(1, next.publishing.size());
        assertEquals(1, old.publishing.get(0).frames.size());
        assertFalse(held.isLost());
        held.accept();
        assertEquals(0, cluster.broker("b").publishing.size());
      }
    }
  }

  @Test
  void everythingGoesToTheGivenServerIfThatIsWanted() throws Exception {
    try (FakeCluster cluster = new FakeCluster("a", "b")) {
      cluster.lead("a");
      ClientOptions options = ClientOptions.defaults().withoutDirect();
      try (Client client = Client.connect(cluster.broker("b").url(), options)) {
        client.publish("queue/billing", ORDER);
      }
      assertNull(cluster.broker("b").publishing.get(0).header("millrace-to"));
    }
  }

  @Test
  void aLeaderWithoutAReachableAddressCostsOneLogLine() throws Exception {
    try (ServerSocket silent = new ServerSocket(0, 50, InetAddress.getLoopbackAddress())) {
      for (String address : List.of("127.0.0.1:1", "127.0.0.1:" + silent.getLocalPort())) {
        List<String> log = logWithLeaderAt(address);
        assertEquals(1, log.size(), log::toString);
      }
    }
  }

  /** Publishes to a cluster whose leader has this address, and returns what the client logs. */
  private static List<String> logWithLeaderAt(String address) throws Exception {
    List<String> log = new CopyOnWriteArrayList<>();
    // All clients share the logger, and each logs on a thread of its own.
    Set<Thread> others = Thread.getAllStackTraces().keySet();
    Handler listener =
        new Handler() {
          @Override
          public void publish(LogRecord record) {
            if (!others.contains(Thread.currentThread())) {
              log.add(record.getMessage());
            }
          }

          @Override
          public void flush() {}

          @Override
          public void close() {}
        };
    Logger logger = Logger.getLogger("dev.millrace.client");
    logger.addHandler(listener);
    try (FakeCluster cluster = new FakeCluster("a")) {
      cluster.add("b", address);
      cluster.lead("b");
      try (Client client = Client.connect(cluster.broker("a").url())) {
        client.publish("queue/first", ORDER);
        until(() -> !log.isEmpty());
        // A busy machine delays some messages. A client that waits for the leader again delays all.
        long fastest = Long.MAX_VALUE;
        for (int number = 0; number < 5; number++) {
          String queue = "queue/" + number;
          fastest = Math.min(fastest, millis(() -> client.publish(queue, ORDER)));
        }
        assertTrue(
            fastest < Duration.ofNanos(ANSWER_NANOS).toMillis(), address + ": " + fastest + " ms");
      }
      return log;
    } finally {
      logger.removeHandler(listener);
    }
  }

  @Test
  void streamsAreReplacedBeforeTheirTokenEnds(@TempDir Path folder) throws Exception {
    long before = Token.renewalMillisMin;
    Token.renewalMillisMin = 1_000;
    Path file = folder.resolve("token");
    Duration life = Duration.ofSeconds(2);
    final String first = writeToken(file, "first", life.toMillis());
    assertTrue(new Token(file).renewalNanos() <= life.toNanos() / 100 * 95);
    try (FakeCluster cluster = new FakeCluster("a");
        Client client =
            Client.connect(
                cluster.broker("a").url(), ClientOptions.defaults().withTokenFile(file));
        Deliveries orders = client.consume("queue/billing")) {
      FakeBroker broker = cluster.broker("a");
      Delivery held = orders.next(Duration.ofSeconds(30)).orElseThrow();
      client.publish("queue/billing", ORDER);
      final String second = writeToken(file, "second", 3_600_000);
      while (!shows(broker.consuming, second) || !shows(broker.publishing, second)) {
        client.publish("queue/billing", ORDER);
      }
      assertEquals("Bearer " + first, broker.consuming.get(0).header("authorization"));
      assertEquals("Bearer " + first, broker.publishing.get(0).header("authorization"));
      held.accept();
      held.settled().join();
    } finally {
      Token.renewalMillisMin = before;
    }
  }

  private static boolean shows(List<? extends FakeBroker.Call<?, ?>> calls, String token) {
    return calls.stream().anyMatch(call -> call.header("authorization").equals("Bearer " + token));
  }

  private static String writeToken(Path file, String name, long life) throws Exception {
    double end = (System.currentTimeMillis() + life) / 1_000.0;
    String claims = "{\"sub\": \"" + name + "\", \"exp\": " + String.format("%.3f", end) + "}";
    byte[] bytes = claims.getBytes(StandardCharsets.UTF_8);
    String token = "x." + Base64.getUrlEncoder().withoutPadding().encodeToString(bytes) + ".y";
    Path next = file.resolveSibling("next");
    Files.writeString(next, token);
    Files.move(next, file, java.nio.file.StandardCopyOption.ATOMIC_MOVE);
    return token;
  }

  private static String leaderAfter(ClusterView view, ClusterView.Source source, String leader) {
    Protocol.RoutingState state = new Protocol.RoutingState();
    state.nodeId = "x";
    for (String name : List.of("a", "b")) {
      Protocol.RoutingNode node = new Protocol.RoutingNode();
      node.nodeId = name;
      state.nodes.add(node);
    }
    if (!leader.isEmpty()) {
      Protocol.ShardLeader led = new Protocol.ShardLeader();
      led.shard = 3;
      led.nodeId = leader;
      state.leaders.add(led);
    }
    view.update(source, 0, state);
    ClusterView.Node now = view.leaderElsewhere(3, 0);
    return now == null ? "" : now.id;
  }

  @Test
  void newsOfALeaderCountWhoeverHasThemFirst() {
    ClusterView view = new ClusterView();
    ClusterView.Source given = ClusterView.Source.GIVEN;
    ClusterView.Source other = ClusterView.Source.OTHER;
    assertEquals("a", leaderAfter(view, given, "a"));
    ClusterView.Target target = view.target(3);
    assertEquals("a", leaderAfter(view, other, "a"));
    // The given node stands still while the other one sees an election.
    assertEquals("", leaderAfter(view, other, ""));
    assertFalse(view.hasMoved(target));
    assertEquals("b", leaderAfter(view, other, "b"));
    assertTrue(view.hasMoved(target));
    assertFalse(view.hasMoved(target));
    // When the given node goes on, it first repeats what it knew.
    assertEquals("b", leaderAfter(view, given, "a"));
    assertEquals("b", leaderAfter(view, given, ""));
  }

  @Test
  void aNodeThatFailsIsAvoidedForLongerEachTime() {
    ClusterView.Node node = new ClusterView.Node("a", "a:7070");
    node.failed(true, 0);
    assertTrue(node.isAvoided(0));
    assertFalse(node.isAvoided(ClusterView.AVOID_NANOS));
    node.failed(true, 0);
    assertTrue(node.isAvoided(ClusterView.AVOID_NANOS));
    node.reached();
    for (int refusal = 0; refusal < ClusterView.REFUSALS_MAX; refusal++) {
      assertFalse(node.isAvoided(0));
      node.failed(false, 0);
    }
    assertTrue(node.isAvoided(0));
  }
}
