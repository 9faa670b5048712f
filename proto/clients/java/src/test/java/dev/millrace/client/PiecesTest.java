package dev.millrace.client;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertArrayEquals;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.time.Duration;
import java.time.Instant;
import java.util.HexFormat;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.OptionalInt;
import org.junit.jupiter.api.Test;

/** Tests that need no broker. */
class PiecesTest {
  private static byte[] encode(WireWriter.Part part) {
    WireWriter to = new WireWriter(0);
    part.write(to);
    return to.toByteArray();
  }

  @Test
  void theEncodingIsThatOfProtocolBuffers() {
    Protocol.Settlement settlement = new Protocol.Settlement();
    settlement.tags.add("\u00ff");
    settlement.tags.add("b");
    settlement.outcome = Protocol.SettlementOutcome.RETRY;
    settlement.delay = Duration.ofMillis(300_005);
    settlement.note = "ü";
    assertEquals(
        "0a01ff0a016210031a0808ac0210c096b1022202c3bc",
        HexFormat.of().formatHex(encode(settlement)));
  }

  @Test
  void whatIsWrittenIsReadAgain() {
    Instant time = Instant.parse("1969-12-31T23:59:58.5Z");
    Message sent =
        Message.of("5 EUR")
            .withKey("customer-7")
            .withSubject("order.eu.created")
            .withHeader("text", "é")
            .withHeader("bytes", new byte[] {1, -1})
            .withHeader("whole", Long.MIN_VALUE)
            .withHeader("decimal", -0.5)
            .withHeader("flag", false)
            .withHeader("time", time)
            .withTraceparent("00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01");
    byte[] bytes = encode(sent.wire);
    Message read = new Message(Protocol.Message.read(new WireReader(bytes), bytes.length));
    assertEquals("5 EUR", read.text());
    assertEquals("customer-7", read.key());
    assertEquals("order.eu.created", read.subject());
    assertEquals(sent.traceparent(), read.traceparent());
    assertEquals(Optional.of("é"), read.header("text"));
    assertArrayEquals(new byte[] {1, -1}, (byte[]) read.header("bytes").orElseThrow());
    assertEquals(Optional.of(Long.MIN_VALUE), read.header("whole"));
    assertEquals(Optional.of(-0.5), read.header("decimal"));
    assertEquals(Optional.of(false), read.header("flag"));
    assertEquals(Optional.of(time), read.header("time"));
    assertEquals(Optional.empty(), read.header("missing"));
    assertEquals(6, read.headers().size());
    for (int end = 0; end < bytes.length; end++) {
      WireReader from = new WireReader(java.util.Arrays.copyOf(bytes, end));
      int whole = bytes.length;
      assertThrows(IllegalArgumentException.class, () -> Protocol.Message.read(from, whole));
    }
  }

  @Test
  void headersCanHaveListsAndTables() {
    Map<String, Object> table = Map.of("deep", List.of(Map.of("a", 0.5)));
    Message sent =
        Message.of("").withHeader("list", List.of(1, "b", true)).withHeader("only there");
    byte[] bytes = encode(sent.withHeader("table", table).wire);
    Message read = new Message(Protocol.Message.read(new WireReader(bytes), bytes.length));
    assertEquals(Optional.of(List.of(1L, "b", true)), read.header("list"));
    assertEquals(Optional.of(table), read.header("table"));
    assertEquals(new Header("only there", null), read.headers().get(1));
    assertThrows(IllegalArgumentException.class, () -> sent.withHeader("h", List.of(new Object())));
  }

  @Test
  void aKeyOfAnyContentComesBackAndATextStaysOne() {
    for (byte[] key : List.of(new byte[] {-1}, new byte[0], "é".repeat(129).getBytes(UTF_8))) {
      Message message = Message.of("").withKey(key);
      assertEquals("", message.wire.key);
      assertArrayEquals(key, message.keyBytes().orElseThrow());
    }
    Message text = Message.of("").withKey("é".repeat(128).getBytes(UTF_8));
    assertEquals("é".repeat(128), text.wire.key);
    assertNull(text.wire.binaryKey);
    assertEquals("é".repeat(129), text.withKey("é".repeat(129)).key());
    assertTrue(text.withKey("").keyBytes().isEmpty());
    assertNull(FeatureLevel.newerField(text.withId("i").withHeader("a", 1).wire));
    assertEquals("priority", FeatureLevel.newerField(text.withPriority(0).wire));
    assertEquals("noPayload", FeatureLevel.newerField(Message.withoutPayload().wire));
  }

  @Test
  void messagesDoNotChange() {
    Message plain = Message.of("a");
    Message changed = plain.withKey("k").withHeader("h", 1);
    assertEquals("", plain.key());
    assertTrue(plain.headers().isEmpty());
    assertEquals(List.of(new Header("h", 1L)), changed.headers());
  }

  @Test
  void shortAddressesAreCompleted() {
    assertEquals("queue/shop/billing", Address.complete("queue/billing", "shop", "queue"));
    assertEquals(
        "queue/shop/billing/dead", Address.complete("queue/billing/dead", "shop", "queue"));
    assertEquals(
        "queue/eu/billing/dead", Address.complete("queue/eu/billing/dead", "shop", "queue"));
    assertEquals("topic/eu/orders", Address.complete("topic/eu/orders", "shop", "queue", "topic"));
    for (String wrong :
        List.of("", "billing", "queue/", "queue/a/b/c", "topic/orders", "queue//a")) {
      assertThrows(
          IllegalArgumentException.class, () -> Address.complete(wrong, "shop", "queue"), wrong);
    }
  }

  @Test
  void serversAreChecked() {
    assertEquals(2, Connection.servers("http://a:7070, https://b").size());
    for (String wrong : List.of("", "a:7070", "ftp://a", "http://", "http://a b")) {
      assertThrows(IllegalArgumentException.class, () -> Client.connect(wrong), wrong);
    }
  }

  @Test
  void messageThatMayNotBeTakenIsPassedOver() throws InterruptedException {
    Mailbox<String> mailbox = new Mailbox<>(() -> {}, text -> !text.equals("expired"));
    mailbox.put(List.of("expired", "fresh", "expired"));
    assertEquals("fresh", mailbox.take(0));
    assertNull(mailbox.take(1));
  }

  @Test
  void prefetchFollowsTheConsumer() {
    Prefetch prefetch = new Prefetch(OptionalInt.empty());
    assertEquals(3, prefetch.missing(new Mailbox.Pace(0, 0, 3, 3, 0), 0));
    assertEquals(0, prefetch.missing(new Mailbox.Pace(0, 0, 3, 0, 0), 0));
    long second = Duration.ofSeconds(1).toNanos();
    assertEquals(1, prefetch.missing(new Mailbox.Pace(1, second, 3, 1, 0), 0));
    for (int round = 1; round < 20; round++) {
      prefetch.missing(new Mailbox.Pace(round * 1_000_000L, round * second, 3, 0, 0), 0);
    }
    assertEquals(4_096, prefetch.ahead());
    assertEquals(0, prefetch.missing(new Mailbox.Pace(19_000_001, 30 * second, 3, 0, 0), 0));
  }
}
