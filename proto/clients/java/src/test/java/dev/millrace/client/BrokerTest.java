package dev.millrace.client;

import static org.junit.jupiter.api.Assertions.assertArrayEquals;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.opentelemetry.api.trace.Span;
import io.opentelemetry.api.trace.StatusCode;
import io.opentelemetry.api.trace.Tracer;
import io.opentelemetry.context.Scope;
import io.opentelemetry.sdk.testing.exporter.InMemorySpanExporter;
import io.opentelemetry.sdk.trace.SdkTracerProvider;
import io.opentelemetry.sdk.trace.data.SpanData;
import io.opentelemetry.sdk.trace.export.SimpleSpanProcessor;
import java.io.BufferedReader;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.time.Instant;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import java.util.stream.IntStream;
import javax.tools.ToolProvider;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.condition.EnabledIfEnvironmentVariable;
import org.junit.jupiter.api.io.TempDir;

/** Tests the client with a real broker. */
@EnabledIfEnvironmentVariable(named = "MILLRACE_BIN", matches = ".+")
@Timeout(60)
class BrokerTest {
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
  void groupSkipsNeitherFailedNorInterruptedMessages() throws Exception {
    try (Publisher orders = client.publisher("topic/orders", 0)) {
      List.of("first", "second").forEach(text -> orders.send(Message.of(text)));
    }
    GroupOptions how = GroupOptions.defaults().withAttemptsMax(2).withGrace(Duration.ZERO);
    GroupHandler failing =
        event -> {
          if (event.offset() == 1) {
            throw new IllegalStateException("no");
          }
        };
    GroupReader reader = client.readGroup("topic/orders", "billing", failing, how);
    MillraceException failure = assertThrows(MillraceException.class, reader::join);
    assertEquals(MillraceException.HANDLER_FAILED, failure.reason());
    assertEquals("1", failure.metadata().get("offset"));

    for (int round = 0; round < 2; round++) {
      CompletableFuture<String> begun = new CompletableFuture<>();
      GroupHandler hanging =
          event -> {
            begun.complete(event.text());
            Thread.sleep(Long.MAX_VALUE);
          };
      try (GroupReader next = client.readGroup("topic/orders", "billing", hanging, how)) {
        assertEquals("second", begun.get());
      }
    }
  }

  @Test
  void messagesAreTakenByHandAndBecomeDeadLetters() {
    Message order = Message.of("5 EUR").withKey("customer-7").withHeader("bank", "north");
    Receipt receipt = client.publish("queue/billing", order.withTraceparent("00-a-b-01"));
    assertEquals(1, receipt.replicas());
    try (Deliveries orders = client.consume("queue/billing")) {
      Delivery first = orders.next(SOON).orElseThrow();
      assertEquals("00-a-b-01", first.traceparent());
      assertEquals("north", first.header("bank").orElseThrow());
      assertEquals(0, first.attempts());
      first.retry("not now");
      Delivery again = orders.next(SOON).orElseThrow();
      assertEquals(1, again.attempts());
      again.reject("never");
      again.settled().join();
    }
    try (Deliveries letters = client.consume("queue/billing/dead", 1)) {
      for (Delivery letter : letters) {
        Death death = letter.death().orElseThrow();
        assertEquals("queue/default/billing", death.queue());
        assertEquals("REJECTED", death.reason());
        assertEquals("never", death.note());
        // A dead letter can be published again without changes.
        client.publish("queue/billing", letter);
        letter.accept();
      }
    }
    try (Deliveries orders = client.consume("queue/billing")) {
      assertTrue(orders.next(SOON).orElseThrow().death().isEmpty());
    }
  }

  @Test
  void aTopicIsReadFromAnywhereToItsEnd() {
    try (Publisher orders = client.publisher("topic/orders")) {
      for (int number = 0; number < 5_000; number++) {
        orders.send(Message.of("order " + number).withKey("customer-" + number % 20));
      }
    }
    List<Event> events = new ArrayList<>();
    try (Events all = client.readToEnd("topic/orders", Position.earliest())) {
      all.forEach(events::add);
    }
    assertEquals(5_000, events.stream().map(Event::text).distinct().count());
    for (int partition : List.of(0, 1, 2)) {
      List<Long> offsets =
          events.stream().filter(e -> e.partition() == partition).map(Event::offset).toList();
      assertEquals(IntStream.range(0, offsets.size()).mapToObj(Long::valueOf).toList(), offsets);
      try (Events rest =
          client.readToEnd("topic/orders", Position.offset(100).inPartition(partition))) {
        assertEquals(100, rest.iterator().next().offset());
      }
    }
    Position now = Position.since(Instant.now().plusSeconds(60));
    try (Events none = client.readToEnd("topic/orders", now)) {
      assertEquals(false, none.iterator().hasNext());
    }
    try (Events fresh = client.read("topic/orders", Position.latest())) {
      assertEquals(true, fresh.next(Duration.ofMillis(50)).isEmpty());
    }
  }

  @Test
  void aMessageCanSayMoreThanItsPayload() {
    Instant time = Instant.parse("2026-01-31T09:30:00.123Z");
    byte[] key = {-1};
    client.publish(
        "queue/billing",
        Message.withoutPayload()
            .withKey(key)
            .withType("OrderPlaced")
            .withContentEncoding("gzip")
            .withAppId("shop")
            .withUserId("u")
            .withPriority(200)
            .withTtl(Duration.ofHours(1))
            .withProducedAt(time)
            .withOrigin(new Origin("amqp-0-9-1", key)));
    try (Deliveries orders = client.consume("queue/billing", 1)) {
      for (Delivery order : orders) {
        assertFalse(order.hasPayload());
        assertArrayEquals(key, order.keyBytes().orElseThrow());
        assertEquals("OrderPlaced", order.type());
        assertEquals("gzip", order.contentEncoding());
        assertEquals("shop u", order.appId() + " " + order.userId());
        assertEquals(200, order.priority().getAsInt());
        assertEquals(Duration.ofHours(1), order.ttl().orElseThrow());
        assertEquals(time, order.producedAt().orElseThrow());
        assertEquals("amqp-0-9-1", order.origin().orElseThrow().protocol());
        order.accept();
      }
    }
    try (Publisher orders = client.publisher("topic/orders", 2)) {
      IntStream.range(0, 20).forEach(number -> orders.send(Message.of("").withKey("k" + number)));
    }
    try (Events events = client.readToEnd("topic/orders", Position.earliest())) {
      events.forEach(event -> assertEquals(2, event.partition()));
      assertEquals(0, client.health().inHand());
    }
  }

  @Test
  void requestsAreAnswered() {
    Handler bank = question -> assertTrue(question.reply(Message.of(question.text() + " 1.08")));
    try (Worker worker = client.work("queue/billing", bank, Work.concurrency(4))) {
      for (String currency : List.of("EUR", "CHF", "JPY")) {
        Message rate = client.request("queue/billing", Message.of(currency), SOON);
        assertEquals(currency + " 1.08", rate.text());
      }
    }
    MillraceException late =
        assertThrows(
            MillraceException.class,
            () -> client.request("queue/billing", Message.of(""), Duration.ofMillis(200)));
    assertEquals(MillraceException.NO_ANSWER, late.reason());
  }

  @Test
  void whatIsMissingIsNamed() {
    for (Runnable call :
        List.<Runnable>of(
            () -> client.publish("queue/missing", Message.of("")),
            () -> client.consume("queue/missing").next(SOON),
            () -> client.work("queue/missing", order -> {}).join())) {
      MillraceException failure = assertThrows(MillraceException.class, call::run);
      assertEquals("NO_SUCH_QUEUE", failure.reason());
      assertEquals("queue/default/missing", failure.metadata().get("address"));
    }
  }

  @Test
  void aTraceGoesFromThePublisherToTheHandler() {
    InMemorySpanExporter exporter = InMemorySpanExporter.create();
    Tracer tracer =
        SdkTracerProvider.builder()
            .addSpanProcessor(SimpleSpanProcessor.create(exporter))
            .build()
            .get("test");
    Span checkout = tracer.spanBuilder("checkout").startSpan();
    CompletableFuture<Span> inHandler = new CompletableFuture<>();
    ClientOptions options = ClientOptions.defaults().withTracing(new OpenTelemetryTracing(tracer));
    try (Client traced = Client.connect(broker.url(), options)) {
      try (Scope current = checkout.makeCurrent()) {
        traced.publish("queue/billing", Message.of(""));
      }
      assertThrows(MillraceException.class, () -> traced.publish("queue/missing", Message.of("")));
      Handler handler =
          order -> {
            inHandler.complete(Span.current());
            throw new Reject("empty");
          };
      try (Worker worker = traced.work("queue/billing", handler)) {
        inHandler.join();
      }
    }

    List<SpanData> spans = exporter.getFinishedSpanItems();
    assertEquals(
        List.of(StatusCode.UNSET, StatusCode.ERROR, StatusCode.ERROR),
        spans.stream().map(span -> span.getStatus().getStatusCode()).toList());
    SpanData sent = spans.get(0);
    SpanData handled = spans.get(2);
    assertEquals("send queue/default/billing", sent.getName());
    assertEquals("process queue/default/billing", handled.getName());
    assertEquals(checkout.getSpanContext().getSpanId(), sent.getParentSpanId());
    assertEquals(sent.getSpanId(), handled.getParentSpanId());
    assertEquals(sent.getSpanId(), handled.getLinks().get(0).getSpanContext().getSpanId());
    assertEquals(handled.getSpanContext(), inHandler.join().getSpanContext());
  }

  @Test
  void theWorkerInTheDocumentationWorks() throws Exception {
    Path page = Path.of("README.md");
    String source = Files.readString(page).split("```java\n", 2)[1].split("```", 2)[0];
    String name = source.split("public class ", 2)[1].split(" ", 2)[0];
    Path program = folder.resolve(name + ".java");
    Files.writeString(program, source.replace("http://127.0.0.1:7070", broker.url()));
    String classPath = System.getProperty("java.class.path");
    int compiled =
        ToolProvider.getSystemJavaCompiler()
            .run(null, null, null, "-cp", classPath, "-d", folder.toString(), program.toString());
    assertEquals(0, compiled);
    Process worker =
        new ProcessBuilder("java", "-cp", folder + ":" + classPath, name)
            .redirectError(ProcessBuilder.Redirect.INHERIT)
            .start();
    client.publish("queue/billing", Message.of("5 EUR"));
    try (BufferedReader output = worker.inputReader()) {
      assertEquals("charged 5 EUR", output.readLine());
      worker.destroy();
      assertTrue(worker.waitFor(SOON.toSeconds(), TimeUnit.SECONDS));
    }
    try (Deliveries orders = client.consume("queue/billing")) {
      assertTrue(orders.next(Duration.ofMillis(200)).isEmpty());
    }
  }
}
