package dev.millrace.client;

import static dev.millrace.client.FakeBroker.until;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CopyOnWriteArrayList;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.condition.EnabledIfEnvironmentVariable;
import org.junit.jupiter.api.io.TempDir;

/** Tests calls that fail or are given up, with real brokers. */
@EnabledIfEnvironmentVariable(named = "MILLRACE_BIN", matches = ".+")
@Timeout(60)
class OutageTest {
  private static final String QUEUE = "queue/patient";

  @TempDir private Path folder;
  private Broker broker;
  private Client client;

  @BeforeEach
  void start() throws Exception {
    broker = new Broker(folder);
    client = Client.connect(broker.url());
  }

  @AfterEach
  void stop() throws Exception {
    client.close();
    broker.kill();
  }

  @Test
  void flushNamesEachRefusedMessage() {
    Publisher orders = client.publisher("queue/nowhere");
    for (int number = 0; number < 1_500; number++) {
      orders.send(Message.of(String.valueOf(number)).withDedupId("id"));
    }
    PublishException failed = assertThrows(PublishException.class, orders::flush);
    assertEquals(1_500, failed.count());
    for (int number = 0; number < 1_500; number++) {
      Refusal refusal = failed.refused().get(number);
      Message message = refusal.message().orElseThrow();
      assertEquals(number, refusal.index());
      assertEquals("NO_SUCH_QUEUE", failed.failures().get(number).reason());
      assertEquals(number + " id", message.text() + " " + message.dedupId());
    }

    for (int number = 0; number < 20; number++) {
      orders.send(Message.of(new byte[1 << 20]));
    }
    List<Refusal> large = assertThrows(PublishException.class, orders::flush).refused();
    assertEquals(1_500, large.get(0).index());
    assertEquals(16, large.stream().filter(refusal -> refusal.message().isPresent()).count());
  }

  @Test
  void publishThatWasGivenUpIsNotSentLater() {
    // The client's thread waits in the supplier until the first publish is cancelled.
    CompletableFuture<String> token = new CompletableFuture<>();
    try (Client late =
        Client.connect(broker.url(), ClientOptions.defaults().withToken(token::join))) {
      late.publishAsync(QUEUE, Message.of("given up")).cancel(false);
      token.complete("");
      assertEquals(0, late.publish(QUEUE, Message.of("5 EUR")).offset().orElseThrow());
    }
  }

  @Test
  void workerSkipsOnlyLateRequestsWhateverTheirClock() {
    Duration ttl = Duration.ofHours(1);
    long before = System.currentTimeMillis();
    for (long skew : new long[] {-2 * ttl.toMillis(), 2 * ttl.toMillis()}) {
      // The second request of each caller was stored only after its deadline.
      for (long left : new long[] {ttl.toMillis(), -60_000, ttl.toMillis()}) {
        Message request = Message.of("").withHeader("millrace-deadline", before + skew + left);
        client.publish(QUEUE, request.withReplyTo("queue/" + skew).withTtl(ttl));
      }
    }
    List<Delivery> handled = new CopyOnWriteArrayList<>();
    Handler handler =
        request -> {
          handled.add(request);
          if (!request.text().isEmpty()) {
            request.reply(Message.of("1.08"));
          }
        };
    try (Worker worker = client.work(QUEUE, handler)) {
      Message request = Message.of("EUR").withHeader("millrace-deadline", 0);
      client.request(QUEUE, request, Duration.ofSeconds(30));
    }
    assertEquals(List.of(0L, 2L, 3L, 5L, 6L), handled.stream().map(Delivery::offset).toList());
    assertEquals(1, handled.get(4).headers().size());
    assertTrue((Long) handled.get(4).header("millrace-deadline").orElseThrow() > before + 29_000);
  }

  /** The two brokers are no cluster, so only the second one's worker can answer. */
  @Test
  void requestsLeaveAFrozenServerBeforeItsKeepaliveEnds() throws Exception {
    Broker frozen = new Broker(Files.createDirectory(folder.resolve("frozen")));
    String servers = frozen.url() + "," + broker.url();
    try (Client caller = Client.connect(servers, ClientOptions.defaults().withoutDirect());
        Worker worker = client.work(QUEUE, request -> request.reply(Message.of("1.08")))) {
      caller.publish(QUEUE, Message.of("opens the stream"));
      isAnswered(caller);
      frozen.freeze();
      long end = System.nanoTime() + Duration.ofSeconds(12).toNanos();
      while (!isAnswered(caller)) {
        assertTrue(System.nanoTime() - end < 0, "requests wait for the keepalive of 15 s");
      }
    } finally {
      frozen.kill();
    }
  }

  private static boolean isAnswered(Client caller) {
    try {
      return caller.request(QUEUE, Message.of("EUR"), Duration.ofSeconds(1)).text().equals("1.08");
    } catch (MillraceException failure) {
      assertEquals(MillraceException.NO_ANSWER, failure.reason());
      return false;
    }
  }

  @Test
  void programHearsWhenNoBrokerAnswers() throws Exception {
    List<Boolean> changes = new CopyOnWriteArrayList<>();
    ClientOptions options = ClientOptions.defaults().withConnectionListener(changes::add);
    try (Client watched = Client.connect(broker.url(), options)) {
      watched.publish(QUEUE, Message.of("5 EUR"));
      broker.kill();
      until(() -> changes.size() == 2);
    }
    assertEquals(List.of(true, false), changes);
  }
}
