package dev.millrace.client;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.function.Supplier;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.condition.EnabledIfEnvironmentVariable;
import org.junit.jupiter.api.io.TempDir;

/** Tests the ways in which a handler can end, with a real broker. */
@EnabledIfEnvironmentVariable(named = "MILLRACE_BIN", matches = ".+")
@Timeout(60)
class HandlerTest {
  /** Ways to end a handler whose work is not done, with the note that each one leaves. */
  private static final List<String> UNDONE =
      List.of(
          "unsent: commit has not succeeded",
          "refused: commit has not succeeded",
          "error: StackOverflowError",
          "interrupted: InterruptedException",
          "interrupt status: returned interrupted");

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

  private static void end(String how, Supplier<Commit> taking) throws InterruptedException {
    switch (how.split(": ", 2)[0]) {
      case "unsent" -> taking.get().publish("queue/billing", Message.of(""));
      case "refused" ->
          assertThrows(
              MillraceException.class, taking.get().publish("queue/nowhere", Message.of(""))::send);
      case "error" -> throw new StackOverflowError();
      case "interrupted" -> throw new InterruptedException();
      default -> Thread.currentThread().interrupt();
    }
  }

  private static void assertNote(String how, String text) {
    assertTrue(text.contains(how.split(": ", 2)[1]), how + " gives " + text);
  }

  @Test
  void handlerThatLeavesItsWorkUndoneHasFailed() {
    UNDONE.forEach(how -> client.publish("queue/billing", Message.of(how)));
    Handler handler = order -> end(order.text(), () -> client.commit().accept(order));
    try (Worker worker = client.work("queue/billing", handler);
        Deliveries dead = client.consume("queue/billing/dead", UNDONE.size())) {
      for (Delivery order : dead) {
        assertEquals(3, order.death().orElseThrow().attempts());
        assertNote(order.text(), order.death().orElseThrow().note());
      }
    }
  }

  @Test
  void batchThatLeavesItsWorkUndoneHasFailedForEachMessage() {
    Duration wait = Duration.ofMinutes(1);
    for (String how : UNDONE) {
      client.publish("queue/billing", Message.of("a"));
      client.publish("queue/billing", Message.of("b"));
      BatchHandler handler =
          batch -> end(how, () -> client.commit().accept(batch.get(0)).accept(batch.get(1)));
      try (Worker worker =
              client.workBatches("queue/billing", handler, 2, wait, Work.concurrency(2));
          Deliveries dead = client.consume("queue/billing/dead", 2)) {
        for (Delivery order : dead) {
          assertEquals(3, order.death().orElseThrow().attempts());
          assertNote(how, order.death().orElseThrow().note());
          order.accept();
        }
      }
    }
  }

  @Test
  void fullTargetOfOneCommitIsNoFailureForTheRestOfItsBatch() throws Exception {
    client.publish("queue/invoices", Message.of("fills it"));
    client.publish("queue/patient", Message.of("a"));
    client.publish("queue/patient", Message.of("b"));
    BlockingQueue<Integer> failures = new LinkedBlockingQueue<>();
    BatchHandler handler =
        batch -> {
          failures.add(batch.get(0).attempts() + batch.get(1).attempts());
          client.commit().accept(batch.get(0)).publish("queue/invoices", Message.of("")).send();
        };
    Duration wait = Duration.ofMinutes(1);
    Work how = Work.concurrency(1);
    try (Worker worker = client.workBatches("queue/patient", handler, 2, wait, how)) {
      assertEquals(0, failures.take() + failures.take());
    }
  }

  @Test
  void groupDoesNotMovePastWorkThatIsUndone() {
    client.publish("topic/orders", Message.of("5 EUR"));
    GroupOptions twice = GroupOptions.defaults().withAttemptsMax(2);
    for (String how : UNDONE) {
      GroupHandler handler = event -> end(how, () -> client.commit().advance(event));
      GroupReader reader = client.readGroup("topic/orders", "billing", handler, twice);
      assertNote(how, assertThrows(MillraceException.class, reader::join).getMessage());
    }
  }

  @Test
  void interruptedHandlerThatReturnsAcceptsNothing() throws Exception {
    client.publish("queue/billing", Message.of("5 EUR"));
    CountDownLatch begun = new CountDownLatch(1);
    Handler handler =
        order -> {
          begun.countDown();
          assertThrows(InterruptedException.class, new CountDownLatch(1)::await);
        };
    Work how = Work.concurrency(1).withGrace(Duration.ZERO);
    try (Worker worker = client.work("queue/billing", handler, how)) {
      begun.await();
    }
    try (Deliveries orders = client.consume("queue/billing", 1)) {
      assertEquals(0, orders.iterator().next().attempts());
    }
  }

  @Test
  void interruptBetweenMessagesCostsNoThread() throws Exception {
    CompletableFuture<Thread> thread = new CompletableFuture<>();
    CountDownLatch handled = new CountDownLatch(1);
    Work how =
        Work.concurrency(1)
            .withThreads(task -> {
              thread.complete(new Thread(task));
              return thread.join();
            });
    try (Worker worker = client.work("queue/billing", order -> handled.countDown(), how)) {
      thread.get().interrupt();
      client.publish("queue/billing", Message.of("5 EUR"));
      handled.await();
    }
  }
}
