package dev.millrace.client;

import static org.junit.jupiter.api.Assertions.assertArrayEquals;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.grpc.ServerCredentials;
import io.grpc.TlsServerCredentials;
import java.io.IOException;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.security.KeyStore;
import java.time.Duration;
import java.util.Base64;
import java.util.List;
import java.util.OptionalLong;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Semaphore;
import javax.net.ssl.KeyManagerFactory;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.io.TempDir;

/** Tests publishing with a fake broker. */
@Timeout(60)
class PublishTest {
  private static FakeBroker broker(
      FakeBroker.Answers<Protocol.PublishFrame, Protocol.PublishReply> answers) throws IOException {
    return new FakeBroker(answers, (frame, call) -> {});
  }

  static Protocol.PublishReply decision(long sequence, Protocol.PublishResult... results) {
    Protocol.PublishReply reply = new Protocol.PublishReply();
    reply.decision = new Protocol.PublishDecision();
    reply.decision.sequence = sequence;
    reply.decision.results.addAll(List.of(results));
    return reply;
  }

  static Protocol.PublishResult stored(long offset) {
    Protocol.PublishResult result = new Protocol.PublishResult();
    result.acknowledged = new Protocol.Acknowledgement();
    result.acknowledged.offsets = new Protocol.OffsetRange();
    result.acknowledged.offsets.first = offset;
    result.acknowledged.durability = Protocol.Durability.MAJORITY_SYNCED;
    result.acknowledged.replicas = 3;
    return result;
  }

  private static Protocol.PublishResult refused(String reason) {
    Protocol.PublishResult result = new Protocol.PublishResult();
    result.refused = new Protocol.Error();
    result.refused.reason = reason;
    result.refused.message = "no";
    result.refused.applied = Protocol.Applied.NOT_APPLIED;
    return result;
  }

  @Test
  void aPublishIsRepeatedUnderItsNumberUntilItIsDecided() throws Exception {
    try (FakeBroker broker =
            broker((frame, call) -> {
              // The first broker crashes and loses the message.
              if (frame.batches.get(0).ageMs == 0) {
                call.fail();
              } else {
                call.send(decision(frame.sequence, stored(1L << 60)));
              }
            });
        Client client = Client.connect(broker.url())) {
      Receipt receipt = client.publish("queue/billing", Message.of("5 EUR"));
      assertEquals(new Receipt(0, OptionalLong.of(1L << 60), true, 3, false), receipt);
      Protocol.RecordBatch first = broker.publishing.get(0).frames.get(0).batches.get(0);
      Protocol.RecordBatch second = broker.publishing.get(1).frames.get(0).batches.get(0);
      assertArrayEquals(first.producer.id, second.producer.id);
      assertEquals(first.producer.sequence, second.producer.sequence);
      assertArrayEquals(first.records, second.records);
      assertTrue(second.ageMs >= 20, "sent again as if for the first time");
    }
  }

  @Test
  void aPublisherWaitsOutAQuotaOnItsConnection() throws Exception {
    Protocol.PublishResult quota = refused("QUOTA_EXCEEDED");
    quota.refused.retryAfter = Duration.ofMillis(400);
    Protocol.PublishResult overtaking = refused("NOT_LEADER");
    overtaking.refused.retryAfter = Duration.ofMillis(1);
    Semaphore frames = new Semaphore(0);
    try (FakeBroker broker = broker((frame, call) -> frames.release());
        Client client = Client.connect(broker.url())) {
      for (String text : List.of("first", "second")) {
        client.publishAsync("queue/billing", Message.of(text));
        frames.acquire();
      }
      long refusedAt = System.nanoTime();
      broker.publishing.get(0).send(decision(1, quota));
      broker.publishing.get(0).send(decision(2, overtaking));
      frames.acquire();
      long waited = System.nanoTime() - refusedAt;
      broker.publishing.get(1).send(decision(1, stored(0), stored(1)));

      assertTrue(waited >= quota.refused.retryAfter.toNanos(), waited + " ns");
      assertEquals(broker.publishing.get(0).peer(), broker.publishing.get(1).peer());
    }
  }

  @Test
  void aMessageInFlightHasAnUnknownOutcomeWhenTheClientCloses() throws Exception {
    Semaphore frames = new Semaphore(0);
    ClientOptions options = ClientOptions.defaults().withTimeout(Duration.ofMillis(50));
    try (FakeBroker broker = broker((frame, call) -> frames.release())) {
      Client client = Client.connect(broker.url(), options);
      var receipt = client.publishAsync("queue/billing", Message.of(""));
      frames.acquire();
      client.close();

      Throwable failure = assertThrows(ExecutionException.class, receipt::get).getCause();
      assertEquals(Applied.UNKNOWN, ((MillraceException) failure).applied());
    }
  }

  @Test
  void closingReportsMessagesThatRemainUnanswered() throws Exception {
    ClientOptions options = ClientOptions.defaults().withTimeout(Duration.ofMillis(50));
    try (FakeBroker broker = broker((frame, call) -> {})) {
      Client client = Client.connect(broker.url(), options);
      client.publisher("queue/billing").send(Message.of(""));

      PublishException failure = assertThrows(PublishException.class, client::close);
      assertEquals(MillraceException.CLOSED, failure.reason());
    }
  }

  @Test
  void aPublisherNamesWhatWasRefusedOnce() throws Exception {
    try (FakeBroker broker =
            broker((frame, call) -> {
              Protocol.PublishResult[] results =
                  frame.batches.stream()
                      .map(batch -> new String(batch.records, StandardCharsets.UTF_8))
                      .map(text -> text.contains("bad") ? refused("INVALID_ARGUMENT") : stored(0))
                      .toArray(Protocol.PublishResult[]::new);
              call.send(decision(frame.sequence, results));
            });
        Client client = Client.connect(broker.url())) {
      Publisher orders = client.publisher("topic/orders");
      for (String text : List.of("fine", "bad", "fine, too")) {
        orders.send(Message.of(text));
      }
      PublishException failure = assertThrows(PublishException.class, orders::flush);
      assertEquals(1, failure.failures().size());
      assertEquals(Applied.NO, failure.failures().get(0).applied());
      assertEquals("no (INVALID_ARGUMENT)", failure.getMessage());
      orders.flush();
    }
  }

  @Test
  void aCallbackThatWaitsForTheClientIsToldSo() throws Exception {
    try (FakeBroker broker =
            broker((frame, call) -> {
              Thread.sleep(50);
              call.send(decision(frame.sequence, stored(0)));
            });
        Client client = Client.connect(broker.url())) {
      Message message = Message.of("");
      assertThrows(
          ExecutionException.class,
          () ->
              client
                  .publishAsync("queue/a", message)
                  .thenApply(receipt -> client.publish("queue/a", message))
                  .get());
      client
          .publishAsync("queue/a", message)
          .thenApplyAsync(receipt -> client.publish("queue/a", message))
          .get();
    }
  }

  @Test
  void whatAnOldBrokerWouldIgnoreIsNotSentToIt() throws Exception {
    try (FakeBroker broker =
            broker((frame, call) -> call.send(decision(frame.sequence, stored(0))));
        Client client = Client.connect(broker.url())) {
      Message order = Message.of("");
      MillraceException failure =
          assertThrows(
              MillraceException.class,
              () -> client.publish("queue/a", order.withType("OrderPlaced")));
      assertEquals("type", failure.metadata().get("field"));
      client.publish("queue/a", order);
      assertEquals(1, broker.publishing.get(0).frames.size());
    }
  }

  @Test
  void closingTellsWhatNobodyFlushed() throws Exception {
    try (FakeBroker broker =
        broker((frame, call) -> call.send(decision(frame.sequence, refused("ORPHANED"))))) {
      Client client = Client.connect(broker.url());
      client.publisher("topic/orders").send(Message.of(""));
      PublishException failure = assertThrows(PublishException.class, client::close);
      assertEquals("ORPHANED", failure.reason());
    }
  }

  @Test
  void aPublishEndsWhenNoServerTakesItInTime() {
    ClientOptions options = ClientOptions.defaults().withTimeout(Duration.ofMillis(200));
    // No server listens at this address.
    try (Client client = Client.connect("http://127.0.0.1:1", options)) {
      MillraceException failure =
          assertThrows(
              MillraceException.class, () -> client.publish("queue/billing", Message.of("")));
      assertEquals(MillraceException.CONNECTION_LOST, failure.reason());
      assertEquals(Applied.NO, failure.applied());
      assertTrue(failure.isRetryable());
      assertFalse(client.health().connected());
    }
  }

  @Test
  void withTlsOnlyKnownAuthoritiesAreTrusted(@TempDir Path folder) throws Exception {
    Path store = folder.resolve("store");
    String line =
        "keytool -genkeypair -alias broker -keyalg EC -dname CN=localhost -ext san=dns:localhost"
            + " -ext bc:c -storepass secret -storetype PKCS12 -keystore "
            + store;
    assertEquals(0, new ProcessBuilder(line.split(" ")).inheritIO().start().waitFor());
    KeyStore keys = KeyStore.getInstance(store.toFile(), "secret".toCharArray());
    KeyManagerFactory manager = KeyManagerFactory.getInstance("PKIX");
    manager.init(keys, "secret".toCharArray());
    byte[] certificate = keys.getCertificate("broker").getEncoded();
    String text = Base64.getMimeEncoder().encodeToString(certificate);
    Path authorities = folder.resolve("ca.pem");
    Files.writeString(
        authorities, "-----BEGIN CERTIFICATE-----\n" + text + "\n-----END CERTIFICATE-----\n");
    ServerCredentials credentials =
        TlsServerCredentials.newBuilder().keyManager(manager.getKeyManagers()).build();
    ClientOptions options = ClientOptions.defaults().withTimeout(Duration.ofMillis(500));
    try (FakeBroker broker =
            new FakeBroker(
                (frame, call) -> call.send(decision(frame.sequence, stored(7))),
                (frame, call) -> {},
                credentials,
                "https");
        Client stranger = Client.connect(broker.url(), options);
        Client client =
            Client.connect(
                broker.url(), ClientOptions.defaults().withTlsAuthorities(authorities))) {
      assertEquals(7, client.publish("queue/billing", Message.of("")).offset().getAsLong());
      MillraceException failure =
          assertThrows(
              MillraceException.class, () -> stranger.publish("queue/billing", Message.of("")));
      assertTrue(failure.getMessage().contains("certification path"), failure.getMessage());
    }
  }
}
