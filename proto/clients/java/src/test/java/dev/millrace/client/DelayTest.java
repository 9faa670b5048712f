package dev.millrace.client;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.nio.file.Path;
import java.time.Duration;
import java.time.Instant;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.condition.EnabledIfEnvironmentVariable;
import org.junit.jupiter.api.function.Executable;
import org.junit.jupiter.api.io.TempDir;

/** Tests delayed messages and retries with a real broker. */
@EnabledIfEnvironmentVariable(named = "MILLRACE_BIN", matches = ".+")
@Timeout(60)
class DelayTest {
  private static final String QUEUE = "queue/billing";
  private static final Duration SOON = Duration.ofSeconds(20);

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
  void delayCountsFromThePublish() {
    Duration delay = Duration.ofMillis(50);
    Message message = Message.of("").withDelay(delay).withKey("customer-7");
    assertRefused(() -> message.withDelay(delay.negated()));
    assertRefused(() -> message.withDeliverAt(Instant.now()));
    Instant before = Instant.now();
    client.publish(QUEUE, message);
    Instant after = Instant.now();
    try (Deliveries orders = client.consume(QUEUE, 1)) {
      Delivery order = orders.next(SOON).orElseThrow();
      Instant start = order.deliverAt().orElseThrow().minus(delay);
      assertFalse(start.isBefore(before) || start.isAfter(after), start.toString());
      assertRefused(() -> order.withDelay(delay));
      client.publish(QUEUE, order.withoutDeliverAt().withDelay(delay));
    }
  }

  @Test
  void delayedMessageIsCancelledOnce() {
    Message message = Message.of("").withDelay(Duration.ofHours(1));
    Receipt first = client.publish(QUEUE, message);
    Receipt ofTopic = client.publish("topic/orders", message);
    assertRefused(() -> client.cancel(QUEUE, ofTopic));
    long offset = client.publish(QUEUE, message).offset().orElseThrow();
    assertRefused(() -> client.cancel("topic/orders", offset));
    assertRefused(() -> client.cancel(QUEUE, -1));
    assertTrue(client.cancel(QUEUE, offset));
    assertFalse(client.cancel(QUEUE, offset));
    assertTrue(client.cancel(QUEUE, first));
  }

  @Test
  void onlyTheLastAttemptSaysSo() {
    client.publish(QUEUE, Message.of("5 EUR"));
    try (Deliveries orders = client.consume(QUEUE)) {
      Delivery order;
      do {
        order = orders.next(SOON).orElseThrow();
        assertEquals(order.attempts() == 2, order.isLastAttempt());
        order.retry("declined");
      } while (!order.isLastAttempt());
    }
  }

  private static void assertRefused(Executable call) {
    assertThrows(IllegalArgumentException.class, call);
  }
}
