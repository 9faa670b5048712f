package dev.millrace.client;

import static dev.millrace.client.FakeBroker.until;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletionException;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.stream.IntStream;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;

/** Tests consuming with a fake broker. */
@Timeout(60)
class ConsumeTest {
  private FakeBroker broker;
  private Client client;

  private void connect(FakeBroker.Answers<Protocol.ConsumeFrame, Protocol.ConsumeReply> answers)
      throws IOException {
    broker = new FakeBroker((frame, call) -> {}, answers);
    client = Client.connect(broker.url());
  }

  @AfterEach
  void close() {
    client.close();
    broker.close();
  }

  private List<Delivery> take(int count) {
    List<Delivery> taken = new ArrayList<>();
    try (Deliveries orders = client.consume("queue/billing", count)) {
      orders.forEach(taken::add);
    }
    return taken;
  }

  @Test
  void manySettlementsShareAFrame() throws Exception {
    FakeQueue queue =
        new FakeQueue(IntStream.range(0, 900).mapToObj(String::valueOf).toArray(String[]::new));
    connect(queue);
    List<Delivery> orders = take(900);
    orders.forEach(Delivery::accept);
    orders.forEach(order -> order.settled().join());
    assertEquals(900, queue.verdicts().size());
    long frames =
        broker.consuming.get(0).frames.stream().filter(frame -> frame.settle != null).count();
    assertTrue(frames < 300, frames + " frames");
  }

  @Test
  void messageThatCrossesTheCloseOfASessionIsLeftToTheBroker() throws Exception {
    FakeQueue queue = new FakeQueue("last");
    connect((frame, call) -> {
      queue.heard(frame, call);
      if (frame.close != null) {
        FakeQueue.deliver(call, "late");
      }
    });
    CountDownLatch handled = new CountDownLatch(1);
    try (Worker worker = client.work("queue/billing", order -> handled.countDown())) {
      handled.await();
    }
    assertEquals(1, broker.consuming.size());
  }

  @Test
  void whatIsInHandIsExtendedAndWhatNobodyTakesGoesBack() throws Exception {
    FakeQueue queue = new FakeQueue("held");
    connect(queue);
    try (Deliveries orders = client.consume("queue/billing")) {
      Delivery held = orders.next(Duration.ofSeconds(10)).orElseThrow();
      Duration lease = Duration.ofMillis(150);
      FakeQueue.deliver(broker.consuming.get(0), lease, "waits", "waits, too");
      until(() -> queue.settled.stream().filter("extend held"::equals).count() > 4);
      until(() -> queue.verdicts().size() == 2);
      Health health = client.health();
      assertEquals(1, health.inHand());
      assertTrue(health.oldest().toMillis() > lease.toMillis(), health.toString());
      assertTrue(health.connected());
      held.accept();
      held.settled().join();
      assertEquals(List.of("accept held", "release waits", "release waits, too"), queue.verdicts());
    }
  }

  @Test
  void aSessionGoesOnAfterALostConnectionWithWhatIsHeld() throws Exception {
    FakeQueue queue = new FakeQueue("held");
    connect(queue);
    try (Deliveries orders = client.consume("queue/billing")) {
      Delivery held = orders.next(Duration.ofSeconds(10)).orElseThrow();
      broker.consuming.get(0).fail();
      until(() -> broker.consuming.size() > 1 && !broker.consuming.get(1).frames.isEmpty());
      Protocol.ConsumeFrame first = broker.consuming.get(1).frames.get(0);
      assertEquals("s", first.open.session);
      assertEquals(List.of("held"), first.open.held);
      assertEquals(List.of("held"), first.begun);
      // The broker sends `held` again, because it cannot know yet that the client has it.
      FakeQueue.deliver(broker.consuming.get(1), "held", "next");
      assertEquals("next", orders.next(Duration.ofSeconds(10)).orElseThrow().text());
      held.accept();
      held.settled().join();
    }
  }

  @Test
  void aSettlementWhoseAnswerWasLostIsSentAgain() throws Exception {
    FakeQueue queue = new FakeQueue("late");
    connect((frame, call) -> {
      boolean isVerdict =
          frame.settle != null
              && frame.settle.settlements.get(0).outcome == Protocol.SettlementOutcome.ACCEPT;
      if (isVerdict && broker.consuming.size() == 1) {
        call.fail();
      } else if (isVerdict) {
        Protocol.SettleRefusal refusal = new Protocol.SettleRefusal();
        refusal.tag = "late";
        refusal.error = new Protocol.Error();
        refusal.error.reason = MillraceException.STALE_DELIVERY;
        refusal.error.applied = Protocol.Applied.NOT_APPLIED;
        Protocol.ConsumeReply reply = new Protocol.ConsumeReply();
        reply.results = new Protocol.SettleResults();
        reply.results.sequence = frame.settle.sequence;
        reply.results.refused.add(refusal);
        call.send(reply);
      } else {
        queue.heard(frame, call);
      }
    });
    Delivery order = take(1).get(0);
    order.accept();
    CompletionException failure =
        assertThrows(CompletionException.class, () -> order.settled().join());
    // The first attempt has probably settled the message.
    MillraceException cause = assertInstanceOf(MillraceException.class, failure.getCause());
    assertEquals(Applied.UNKNOWN, cause.applied());
    assertThrows(IllegalStateException.class, order::accept);
  }

  @Test
  void aLostLeaseInterruptsItsHandler() throws Exception {
    FakeQueue queue = new FakeQueue("lost");
    connect(queue);
    CountDownLatch wasInterrupted = new CountDownLatch(1);
    Handler handler =
        order -> {
          if (order.text().equals("next")) {
            return;
          }
          Protocol.ConsumeReply reply = new Protocol.ConsumeReply();
          reply.lost = new Protocol.LeasesLost();
          reply.lost.tags.add("lost");
          broker.consuming.get(0).send(reply);
          assertThrows(InterruptedException.class, () -> Thread.sleep(10_000));
          assertTrue(order.isLost());
          wasInterrupted.countDown();
        };
    try (Worker worker = client.work("queue/billing", handler)) {
      wasInterrupted.await();
      FakeQueue.deliver(broker.consuming.get(0), "next");
      until(() -> !queue.verdicts().isEmpty());
    }
    assertEquals(List.of("accept next"), queue.verdicts());
  }

  @Test
  void whatAHandlerThrowsDecides() throws Exception {
    FakeQueue queue = new FakeQueue("1 fine", "2 never", "3 later", "4 broken", "5 by hand");
    connect(queue);
    try (Worker worker =
        client.work(
            "queue/billing",
            order -> {
              switch (order.text().charAt(0)) {
                case '2' -> throw new Reject("empty");
                case '3' -> throw new Retry("busy", Duration.ofMinutes(1));
                case '4' -> throw new IOException("é".repeat(1_000));
                case '5' -> order.release();
                default -> {}
              }
            },
            Work.concurrency(5).onVirtualThreads())) {
      until(() -> queue.verdicts().size() == 5);
    }
    assertEquals(
        List.of(
            "accept 1 fine",
            "reject 2 never",
            "release 5 by hand",
            "retry 3 later",
            "retry 4 broken"),
        queue.verdicts());
    for (Protocol.Settlement settlement : queue.settlements) {
      boolean isExtension = settlement.outcome == Protocol.SettlementOutcome.EXTEND;
      switch (isExtension ? ' ' : settlement.tags.get(0).charAt(0)) {
        case '2' -> assertEquals("empty", settlement.note);
        case '3' -> assertEquals(Duration.ofMinutes(1), settlement.delay);
        case '4' -> assertTrue(settlement.note.matches("java.io.IOException: é{501}"));
        default -> assertEquals("", settlement.note);
      }
    }
  }

  @Test
  void aWorkerThatIsClosedGivesHandlersTheirTimeAndTheRestBack() throws Exception {
    FakeQueue queue = new FakeQueue("quick", "stuck", "waits");
    connect(queue);
    CountDownLatch begun = new CountDownLatch(2);
    Worker worker =
        client.work(
            "queue/billing",
            order -> {
              begun.countDown();
              Thread.sleep(order.text().equals("quick") ? 100 : 20_000);
            },
            Work.concurrency(2).withGrace(Duration.ofSeconds(2)));
    begun.await();
    worker.close();
    worker.join();
    assertEquals(List.of("accept quick", "release stuck", "release waits"), queue.verdicts());
    assertEquals(0, client.health().inHand());
  }

  @Test
  void messagesOfOneKeyAreWorkedOnInTurn() throws Exception {
    FakeQueue queue = new FakeQueue("1:a", "2:a", "3:b", "4:a", "5:b", "6", "7");
    connect(queue);
    List<String> order = new CopyOnWriteArrayList<>();
    AtomicInteger ofA = new AtomicInteger();
    try (Worker worker =
        client.work(
            "queue/billing",
            message -> {
              boolean isA = message.key().equals("a");
              assertTrue(!isA || ofA.incrementAndGet() == 1);
              Thread.sleep(20);
              order.add(message.text());
              if (isA) {
                ofA.decrementAndGet();
              }
            },
            Work.concurrency(4).orderByKey())) {
      until(() -> queue.verdicts().size() == 7);
    }
    assertTrue(queue.verdicts().stream().allMatch(one -> one.startsWith("accept")));
    assertEquals(
        List.of("1:a", "2:a", "4:a"), order.stream().filter(t -> t.endsWith("a")).toList());
    assertEquals(List.of("3:b", "5:b"), order.stream().filter(t -> t.endsWith("b")).toList());
  }

  @Test
  void aWorkerEndsWithItsClient() throws Exception {
    connect(new FakeQueue());
    Worker worker = client.work("queue/billing", order -> {});
    until(() -> !broker.consuming.isEmpty());
    client.close();
    worker.join();
    MillraceException closed =
        assertThrows(MillraceException.class, () -> client.consume("queue/billing"));
    assertEquals(MillraceException.CLOSED, closed.reason());
  }

  @Test
  void anInterruptEndsTheWait() throws Exception {
    connect(new FakeQueue());
    try (Deliveries orders = client.consume("queue/billing")) {
      Thread.currentThread().interrupt();
      MillraceException interrupted =
          assertThrows(MillraceException.class, () -> orders.next(Duration.ofMinutes(1)));
      assertEquals(MillraceException.INTERRUPTED, interrupted.reason());
      assertTrue(Thread.interrupted());
    }
  }
}
