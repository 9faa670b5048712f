package dev.millrace.client;

import static dev.millrace.client.FakeBroker.until;
import static org.junit.jupiter.api.Assertions.assertEquals;

import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.CountDownLatch;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.condition.EnabledIfEnvironmentVariable;
import org.junit.jupiter.api.io.TempDir;

/** Tests how consumers share a queue, with a real broker. */
@EnabledIfEnvironmentVariable(named = "MILLRACE_BIN", matches = ".+")
@Timeout(60)
class SharingTest {
  /** The leases of this queue last for ten minutes, so no message returns by its lease. */
  private static final String QUEUE = "queue/patient";

  private final List<Worker> workers = new ArrayList<>();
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
    workers.forEach(Worker::close);
    client.close();
    broker.kill();
  }

  /** Starts a worker that never finishes the payload "long". Returns the offsets that it begins. */
  private List<Long> busyWorker(Client used, Work how) {
    List<Long> begun = new CopyOnWriteArrayList<>();
    Handler handler =
        order -> {
          begun.add(order.offset());
          if (order.text().equals("long")) {
            new CountDownLatch(1).await();
          }
        };
    workers.add(used.work(QUEUE, handler, how.withGrace(Duration.ZERO)));
    return begun;
  }

  private void publish(String payload, int count) {
    try (Publisher orders = client.publisher(QUEUE)) {
      for (int sent = 0; sent < count; sent++) {
        orders.send(Message.of(payload));
      }
    }
  }

  @Test
  void busyWorkerLeavesLongJobsToOthers() throws Exception {
    publish("long", 3);
    for (long offset = 0; offset < 3; offset++) {
      List<Long> begun = busyWorker(client, Work.concurrency(1));
      until(() -> !begun.isEmpty());
      assertEquals(List.of(offset), begun);
    }
  }

  @Test
  void workerWhoseJobsTurnLongReturnsItsBuffer() throws Exception {
    publish("short", 200);
    // Without reports of the cluster, the worker has to ask for the feature level.
    try (Client forwarded =
        Client.connect(broker.url(), ClientOptions.defaults().withoutDirect())) {
      List<Long> begun = busyWorker(forwarded, Work.concurrency(1));
      until(() -> begun.size() == 200);
      publish("long", 4);
      until(() -> begun.size() == 201);
      try (Deliveries orders = client.consume(QUEUE, 3)) {
        orders.forEach(order -> assertEquals(0, order.attempts()));
      }
    }
  }

  @Test
  void workerKeepsAsManyMessagesAsItsPrefetchSays() throws Exception {
    publish("long", 4);
    List<Long> begun = busyWorker(client, Work.concurrency(1).withPrefetch(2));
    until(() -> !begun.isEmpty());
    try (Deliveries orders = client.consume(QUEUE, 1)) {
      assertEquals(3, orders.iterator().next().offset());
    }
  }

  @Test
  void batchesAreFullOrDueAndMaySettleSingleMessages() throws Exception {
    publish("short", 25);
    List<Integer> sizes = new CopyOnWriteArrayList<>();
    BatchHandler handler =
        batch -> {
          batch.get(0).reject("the first");
          sizes.add(batch.size());
          batch.clear();
        };
    try (Worker worker =
        client.workBatches(QUEUE, handler, 10, Duration.ofSeconds(2), Work.concurrency(3))) {
      until(() -> sizes.size() == 3);
    }
    assertEquals(List.of(10, 10, 5), sizes);
    try (Deliveries dead = client.consume(QUEUE + "/dead", 3);
        Deliveries left = client.consume(QUEUE)) {
      dead.forEach(order -> assertEquals("the first", order.death().orElseThrow().note()));
      assertEquals(Optional.empty(), left.next(Duration.ofMillis(200)));
    }
  }

  @Test
  void unfinishedBatchesReturnWithoutAFailure() throws Exception {
    publish("long", 3);
    Work how = Work.concurrency(2).withGrace(Duration.ZERO);
    BatchHandler handler = batch -> new CountDownLatch(1).await();
    try (Worker worker = client.workBatches(QUEUE, handler, 2, Duration.ofMinutes(1), how)) {
      until(() -> client.health().inHand() == 3);
    }
    try (Deliveries orders = client.consume(QUEUE, 3)) {
      orders.forEach(order -> assertEquals(0, order.attempts()));
    }
  }

  @Test
  void programThatPollsWithoutWaitingGetsItsMessages() throws Exception {
    publish("short", 2);
    try (Deliveries orders = client.consume(QUEUE)) {
      for (int taken = 0; taken < 2; ) {
        // Longer than messages stay in a buffer that the program has not asked for.
        Thread.sleep(700);
        taken += orders.next(Duration.ZERO).isPresent() ? 1 : 0;
      }
      assertEquals(2, client.health().inHand());
    }
  }

  @Test
  void selectorChoosesTheMessagesOfAConsumer() throws Exception {
    for (String region : List.of("us", "eu", "asia")) {
      client.publish(QUEUE, Message.of("").withHeader("region", region));
    }
    try (Deliveries orders = client.consume(QUEUE, "region = 'asia'")) {
      assertEquals(2, orders.iterator().next().offset());
    }
    List<Long> begun = busyWorker(client, Work.concurrency(1).withSelector("region = 'eu'"));
    until(() -> !begun.isEmpty());
    assertEquals(List.of(1L), begun);
  }
}
