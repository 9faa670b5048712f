package dev.millrace.conform;

import com.google.gson.Gson;
import com.google.gson.GsonBuilder;
import dev.millrace.client.Applied;
import dev.millrace.client.Client;
import dev.millrace.client.ClientOptions;
import dev.millrace.client.Commit;
import dev.millrace.client.Deliveries;
import dev.millrace.client.Delivery;
import dev.millrace.client.Event;
import dev.millrace.client.Events;
import dev.millrace.client.GroupOptions;
import dev.millrace.client.GroupReader;
import dev.millrace.client.Message;
import dev.millrace.client.MillraceException;
import dev.millrace.client.Position;
import dev.millrace.client.Publisher;
import dev.millrace.client.Reject;
import dev.millrace.client.Work;
import dev.millrace.client.Worker;
import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.nio.charset.StandardCharsets;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.CountDownLatch;
import java.util.function.Supplier;

/**
 * The driver of this client for the conformance suite. It executes commands from stdin and reports
 * events on stdout, as {@code proto/clients/conformance/README.md} describes.
 */
public final class Conform {
  private static final Duration SLOW = Duration.ofSeconds(8);
  private static final Duration LINGER = Duration.ofSeconds(1);
  private static final Duration ANSWER_WITHIN = Duration.ofSeconds(30);
  private static final String AS_TOLD = "as its number says";

  private final Gson json = new GsonBuilder().serializeNulls().create();
  private final Client client = Client.connect(options());

  /** Workers and readers, which are closed when the driver is asked to end. */
  private final ConcurrentLinkedQueue<AutoCloseable> takers = new ConcurrentLinkedQueue<>();

  private final ConcurrentLinkedQueue<Thread> publishing = new ConcurrentLinkedQueue<>();
  private final Set<Long> released = ConcurrentHashMap.newKeySet();
  private final Set<Long> failed = ConcurrentHashMap.newKeySet();

  /** A command, read from a line of stdin. */
  private static final class Command {
    String address;
    long[] numbers;
    int bytes;
    int concurrency;
    String orderBy;
    String group;
    String to;
    int attemptsMax;

    // `do` is a keyword in Java.
    @com.google.gson.annotations.SerializedName("do")
    String what;
  }

  public static void main(String[] arguments) throws IOException, InterruptedException {
    Conform driver = new Conform();
    Runtime.getRuntime().addShutdownHook(new Thread(driver::end));
    BufferedReader input =
        new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
    for (String line = input.readLine(); line != null; line = input.readLine()) {
      driver.begin(driver.json.fromJson(line, Command.class));
    }
    System.exit(0);
  }

  /** The options for the files that the suite names. */
  private static ClientOptions options() {
    ClientOptions options = ClientOptions.defaults();
    String authorities = System.getenv("MILLRACE_TLS_AUTHORITIES");
    if (authorities != null) {
      options = options.withTlsAuthorities(Path.of(authorities));
    }
    String certificate = System.getenv("MILLRACE_CLIENT_CERTIFICATE");
    if (certificate != null) {
      Path key = Path.of(System.getenv("MILLRACE_CLIENT_KEY"));
      options = options.withTlsIdentity(Path.of(certificate), key);
    }
    return options;
  }

  /** Ends the driver, on SIGTERM or when stdin ends. */
  private void end() {
    try {
      for (AutoCloseable taker : takers) {
        taker.close();
      }
      for (Thread thread : publishing) {
        thread.join();
      }
      client.close();
      say("stopped", Map.of());
      Runtime.getRuntime().halt(0);
    } catch (Exception failure) {
      failure.printStackTrace();
      Runtime.getRuntime().halt(1);
    }
  }

  private void begin(Command command) {
    Thread thread = new Thread(() -> run(command), command.what);
    thread.setDaemon(true);
    if (command.numbers != null) {
      publishing.add(thread);
    }
    thread.start();
  }

  private void run(Command command) {
    try {
      switch (command.what) {
        case "publish" -> publish(command);
        case "request" -> request(command);
        case "send" -> send(command);
        case "work" -> work(command);
        case "consume" -> consume(command);
        case "read" -> read(command);
        case "relay" -> relay(command);
        case "readGroup" -> readGroup(command);
        default -> throw new IllegalArgumentException("nobody knows how to " + command.what);
      }
    } catch (Exception failure) {
      failure.printStackTrace();
      say("failed", fields("address", command.address, "reason", failure.toString()));
    }
  }

  private void publish(Command command) throws InterruptedException {
    CountDownLatch undecided = new CountDownLatch(command.numbers.length);
    for (long number : command.numbers) {
      client
          .publishAsync(command.address, message(number, command.bytes))
          .whenComplete((receipt, failure) -> {
            if (failure instanceof MillraceException refusal) {
              refused(number, refusal);
            } else {
              Long offset = receipt.offset().isPresent() ? receipt.offset().getAsLong() : null;
              say("stored", fields("number", number, "offset", offset));
            }
            undecided.countDown();
          });
    }
    undecided.await();
  }

  private void request(Command command) throws InterruptedException {
    List<Thread> asking = new ArrayList<>();
    for (long number : command.numbers) {
      Thread thread = new Thread(() -> request(command.address, number, command.bytes));
      asking.add(thread);
      thread.start();
    }
    for (Thread thread : asking) {
      thread.join();
    }
  }

  private void request(String address, long number, int bytes) {
    Message question = message(number, bytes);
    try {
      Message answer = client.request(address, question, ANSWER_WITHIN);
      if (Arrays.equals(answer.payload(), question.payload())) {
        say("answered", fields("number", number));
      } else {
        say("failed", fields("address", address, "reason", "another answer came"));
      }
    } catch (MillraceException refusal) {
      refused(number, refusal);
    }
  }

  private void refused(long number, MillraceException refusal) {
    String applied =
        Map.of(Applied.NO, "no", Applied.YES, "yes").getOrDefault(refusal.applied(), "unknown");
    say("refused", fields("number", number, "reason", refusal.reason(), "applied", applied));
  }

  private void send(Command command) {
    Publisher publisher = client.publisher(command.address);
    for (long number : command.numbers) {
      publisher.send(message(number, command.bytes));
      say("sent", fields("number", number));
    }
    publisher.close();
    say("flushed", fields("address", command.address));
  }

  private void work(Command command) {
    Work how = Work.concurrency(command.concurrency);
    Worker worker =
        client.work(
            command.address,
            delivery -> handle(command.address, delivery),
            "key".equals(command.orderBy) ? how.orderByKey() : how);
    takers.add(worker);
    worker.join();
  }

  private void consume(Command command) {
    Deliveries deliveries = client.consume(command.address);
    takers.add(deliveries);
    for (Delivery delivery : deliveries) {
      try {
        handle(command.address, delivery);
        if (!delivery.isSettled() && !delivery.isLost()) {
          delivery.accept();
        }
      } catch (Reject rejection) {
        delivery.reject(rejection.getMessage());
      } catch (Exception failure) {
        delivery.retry(failure.getMessage());
      }
    }
  }

  private void read(Command command) {
    Events events = client.read(command.address, Position.offset(0));
    takers.add(events);
    for (Event event : events) {
      sayRead(command.address, event);
    }
  }

  private void readGroup(Command command) {
    GroupOptions how =
        GroupOptions.defaults()
            .withConcurrency(command.concurrency)
            .withAttemptsMax(command.attemptsMax);
    GroupReader reader =
        client.readGroup(
            command.address, command.group, event -> handle(command.address, event), how);
    takers.add(reader);
    try {
      reader.join();
    } catch (MillraceException failure) {
      if (!failure.reason().equals(MillraceException.HANDLER_FAILED)) {
        throw failure;
      }
      say("gaveUp", Map.of());
    }
  }

  /** Moves each message of a queue or topic with a commit. */
  private void relay(Command command) {
    if (command.address.startsWith("topic/")) {
      GroupOptions how = GroupOptions.defaults().withConcurrency(command.concurrency);
      GroupReader reader =
          client.readGroup(command.address, "relays", it -> pass(command.to, it), how);
      takers.add(reader);
      reader.join();
    } else {
      Work how = Work.concurrency(command.concurrency);
      Worker worker = client.work(command.address, it -> pass(command.to, it), how);
      takers.add(worker);
      worker.join();
    }
  }

  private void pass(String to, Message taken) throws InterruptedException {
    Commit commit = client.commit().publish(to, taken);
    (taken instanceof Event event ? commit.advance(event) : commit.accept((Delivery) taken)).send();
    long number = numberOf(taken.payload());
    if (number % 16 == 7) {
      Thread.sleep(2 * LINGER.toMillis()); // A lost lease would interrupt this.
      commit.send();
    }
    say("committed", fields("number", number));
    if (taken instanceof Event && number % 16 == 2) {
      throw new IllegalStateException(AS_TOLD);
    }
  }

  private void sayRead(String address, Event event) {
    say(
        "read",
        fields(
            "address", address,
            "number", numberOf(event.payload()),
            "partition", event.partition(),
            "offset", event.offset()));
  }

  private void handle(String address, Event event) throws InterruptedException {
    Long number = numberOf(event.payload());
    long action = number == null ? 8 : number % 16;
    if (action == 2 && failed.add(number)) {
      throw new IllegalStateException(AS_TOLD);
    }
    if (action >= 9 && action <= 11 && failed.add(number)) {
      leaveUndone(action, () -> client.commit().advance(event));
      return;
    }
    if (action == 7) {
      Thread.sleep(LINGER.toMillis());
    }
    sayRead(address, event);
  }

  /** Performs the action that the number of the message selects. */
  private void handle(String address, Delivery delivery) throws InterruptedException {
    Long number = numberOf(delivery.payload());
    Map<String, Object> handed =
        fields(
            "address",
            address,
            "number",
            number,
            "offset",
            delivery.offset(),
            "attempts",
            delivery.attempts());
    delivery
        .death()
        .ifPresent(
            death -> handed.put("death", fields("queue", death.queue(), "offset", death.offset())));
    say("handed", handed);
    int action = number == null || delivery.death().isPresent() ? 8 : (int) (number % 16);
    switch (action) {
      case 0 -> {
        settled(address, delivery, "reject");
        throw new Reject(AS_TOLD);
      }
      case 1, 2 -> {
        if (action == 1 || delivery.attempts() == 0) {
          settled(address, delivery, "retry");
          throw new IllegalStateException(AS_TOLD);
        }
      }
      case 3 -> {
        if (released.add(number)) {
          settled(address, delivery, "release");
          delivery.release();
          return;
        }
      }
      case 4 -> {
        if (!works(address, delivery, SLOW)) {
          return;
        }
      }
      case 5 -> {
        long end = System.nanoTime() + SLOW.toNanos();
        while (System.nanoTime() < end) {
          Thread.onSpinWait();
        }
      }
      case 6 -> Runtime.getRuntime().halt(1);
      case 7 -> {
        if (!works(address, delivery, LINGER)) {
          return;
        }
      }
      case 9, 10, 11 -> {
        if (delivery.attempts() == 0) {
          settled(address, delivery, "retry");
          leaveUndone(action, () -> client.commit().accept(delivery));
          return;
        }
      }
      default -> {
        // All other messages are accepted at once.
      }
    }
    if (!delivery.replyTo().isEmpty()) {
      delivery.reply(Message.of(delivery.payload()));
    }
    settled(address, delivery, "accept");
  }

  /** Ends a handler without an exception, although its work is not done. */
  private static void leaveUndone(long action, Supplier<Commit> taking) {
    if (action == 11) {
      throw new AssertionError(AS_TOLD);
    }
    Commit commit = taking.get();
    if (action == 10) {
      try {
        commit.publish("queue/default/missing", Message.of("")).send();
      } catch (MillraceException refusal) {
        System.err.println(refusal.getMessage());
      }
    }
  }

  /** Waits like a handler that works for this time. Returns false if the lease ends meanwhile. */
  private boolean works(String address, Delivery delivery, Duration time)
      throws InterruptedException {
    try {
      Thread.sleep(time.toMillis());
    } catch (InterruptedException interrupt) {
      if (!delivery.isLost()) {
        settled(address, delivery, "release");
        throw interrupt;
      }
    }
    if (delivery.isLost()) {
      say("lost", fields("address", address, "offset", delivery.offset()));
      return false;
    }
    return true;
  }

  private void settled(String address, Delivery delivery, String ending) {
    say("settled", fields("address", address, "offset", delivery.offset(), "ending", ending));
  }

  private static Message message(long number, int bytes) {
    return Message.of(payload(number, bytes)).withKey("key-" + number / 16 % 8);
  }

  /** Returns a payload of this size: the number and a space, repeated. */
  private static byte[] payload(long number, int bytes) {
    String piece = number + " ";
    String text = piece.repeat(bytes / piece.length() + 1).substring(0, bytes);
    return text.getBytes(StandardCharsets.US_ASCII);
  }

  /** Returns the message number in a payload, or null if the payload is damaged. */
  private static Long numberOf(byte[] found) {
    String digits = new String(found, StandardCharsets.US_ASCII).split(" ", 2)[0];
    boolean isNumber = digits.matches("\\d{1,16}");
    Long number = isNumber ? Long.valueOf(digits) : null;
    return isNumber && Arrays.equals(payload(number, found.length), found) ? number : null;
  }

  private static Map<String, Object> fields(Object... namesAndValues) {
    Map<String, Object> fields = new LinkedHashMap<>();
    List<Object> all = Arrays.asList(namesAndValues);
    for (int place = 0; place < all.size(); place += 2) {
      fields.put((String) all.get(place), all.get(place + 1));
    }
    return fields;
  }

  private void say(String event, Map<String, Object> fields) {
    Map<String, Object> line = new LinkedHashMap<>();
    line.put("event", event);
    line.putAll(fields);
    String text = json.toJson(line) + "\n";
    synchronized (this) {
      System.out.print(text);
      System.out.flush();
    }
  }
}
