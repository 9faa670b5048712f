import com.google.gson.Gson;
import com.rabbitmq.client.AMQP;
import com.rabbitmq.client.AuthenticationFailureException;
import com.rabbitmq.client.Channel;
import com.rabbitmq.client.ConnectionFactory;
import com.rabbitmq.client.Delivery;
import com.rabbitmq.client.Recoverable;
import com.rabbitmq.client.RecoveryListener;
import com.rabbitmq.client.ShutdownSignalException;
import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.Callable;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.concurrent.atomic.AtomicInteger;

/**
 * The driver of the test kit's scenarios for RabbitMQ's client for Java.
 *
 * <p>Usage: Driver PORT [TOKEN_FILE]
 *
 * <p>Commands and answers are described in tests/kit/src/fronts/subprocess.rs. The library's own
 * recovery brings back the connection, the channel and the consumer. The driver only repeats the
 * publishes that were not confirmed.
 */
final class Driver implements RecoveryListener {
  private static final int PREFETCH = 10;

  record Queue(String namespace, String name, String kind) {
    String fullName() {
      return kind.equals("dead") ? name + "--dead" : name;
    }
  }

  record Message(long number, String key, String body) {}

  record Command(
      String command, Queue queue, List<Message> messages, List<String> receipts, int max) {}

  /** A delivery with the number of the channel's recoveries before it. */
  record Held(int recoveries, Delivery delivery) {}

  private static final class Refused extends Exception {
    Refused(String name) {
      super(name);
    }
  }

  private final ConnectionFactory factory = new ConnectionFactory();
  private final BlockingQueue<Held> inbox = new LinkedBlockingQueue<>();
  private final AtomicInteger recoveries = new AtomicInteger();
  private volatile boolean isRecovering;
  private Channel channel;
  private boolean isConsuming;

  public static void main(String[] arguments) throws Exception {
    var driver = new Driver();
    driver.factory.setHost("127.0.0.1");
    driver.factory.setPort(Integer.parseInt(arguments[0]));
    driver.factory.setNetworkRecoveryInterval(100);
    driver.factory.setHandshakeTimeout(120_000);
    if (arguments.length > 1) {
      driver.factory.setPassword(Files.readString(Path.of(arguments[1])));
    }
    // Libraries log to stdout.
    var answers = System.out;
    System.setOut(System.err);
    var json = new Gson();
    var input = new BufferedReader(new InputStreamReader(System.in));
    for (String line = input.readLine(); line != null; line = input.readLine()) {
      answers.println(json.toJson(driver.answer(json.fromJson(line, Command.class))));
    }
    System.exit(0);
  }

  @Override
  public void handleRecoveryStarted(Recoverable connection) {
    isRecovering = true;
    recoveries.incrementAndGet();
  }

  @Override
  public void handleRecovery(Recoverable connection) {
    isRecovering = false;
  }

  private Object answer(Command it) throws Exception {
    String name = it.queue() == null ? "" : it.queue().fullName();
    try {
      return switch (it.command()) {
        case "publish" -> publish(it.queue(), it.messages());
        case "take" -> Map.of("Ok", call(it.queue(), () -> take(name, it.max())));
        case "backlog" -> Map.of("Ok", call(it.queue(), () -> channel.messageCount(name)));
        default -> settle(it.receipts(), it.command().equals("accept"));
      };
    } catch (Refused refusal) {
      return Map.of("Err", refusal.getMessage());
    }
  }

  /** Repeats an action until the connection has lasted for it. */
  private <T> T call(Queue queue, Callable<T> action) throws Exception {
    while (true) {
      try {
        if (channel == null) {
          connect(queue);
        }
        if (!isRecovering) {
          return action.call();
        }
      } catch (AuthenticationFailureException error) {
        throw new Refused("LOGIN_REFUSED");
      } catch (IOException | ShutdownSignalException | TimeoutException error) {
        System.err.println(error);
        var cause = channel == null ? null : channel.getCloseReason();
        if (cause != null && cause.getReason() instanceof AMQP.Channel.Close close) {
          channel.getConnection().abort();
          channel = null;
          throw new Refused(close.getReplyText().split(" - ")[0]);
        }
      }
      Thread.sleep(50);
    }
  }

  private void connect(Queue queue) throws IOException, TimeoutException {
    factory.setVirtualHost(queue.namespace());
    var connection = factory.newConnection();
    ((Recoverable) connection).addRecoveryListener(this);
    Channel opened = connection.createChannel();
    opened.confirmSelect();
    opened.basicQos(PREFETCH);
    channel = opened;
    isConsuming = false;
  }

  private List<Object> publish(Queue queue, List<Message> messages) throws Exception {
    var answers = new ArrayList<Object>();
    for (Message message : messages) {
      try {
        if (!call(queue, () -> isConfirmed(queue, message))) {
          throw new Refused("NACK");
        }
        answers.add(Map.of("outcome", "acknowledged"));
      } catch (Refused refusal) {
        answers.add(Map.of("outcome", "refused", "refusal", refusal.getMessage()));
      }
    }
    return answers;
  }

  private boolean isConfirmed(Queue queue, Message message) throws Exception {
    Map<String, Object> headers =
        Map.of("x-key", message.key(), "x-dedup-id", Long.toString(message.number()));
    var properties = new AMQP.BasicProperties.Builder().headers(headers).build();
    int before = recoveries.get();
    channel.basicPublish("", queue.fullName(), true, properties, message.body().getBytes());
    boolean isConfirmed = channel.waitForConfirms();
    // A recovered channel has nothing to wait for.
    if (recoveries.get() != before) {
      throw new IOException("the connection was lost during a publish");
    }
    return isConfirmed;
  }

  private List<Object> take(String queue, int most) throws Exception {
    if (!isConsuming) {
      channel.basicConsume(
          queue, (tag, it) -> inbox.add(new Held(recoveries.get(), it)), tag -> {});
      isConsuming = true;
    }
    var taken = new ArrayList<Object>();
    for (Held it = inbox.poll(1, TimeUnit.SECONDS); it != null; ) {
      var headers = it.delivery().getProperties().getHeaders();
      if (it.recoveries() == recoveries.get()) {
        taken.add(
            Map.of(
                "receipt", it.recoveries() + " " + it.delivery().getEnvelope().getDeliveryTag(),
                "body", new String(it.delivery().getBody()),
                "failures", headers.getOrDefault("x-delivery-count", 0)));
      }
      it = taken.size() < most ? inbox.poll() : null;
    }
    return taken;
  }

  /** Acks have no reply, but the reply to a later method shows that they are stored. */
  private List<String> settle(List<String> receipts, boolean isAccepted) {
    String outcome = "unknown";
    try {
      for (String receipt : receipts) {
        long tag = Long.parseLong(receipt.split(" ")[1]);
        if (isAccepted) {
          channel.basicAck(tag, false);
        } else {
          channel.basicNack(tag, false, true);
        }
      }
      if (!receipts.isEmpty() && !isRecovering) {
        channel.basicQos(PREFETCH);
        outcome = "acknowledged";
      }
    } catch (IOException | ShutdownSignalException error) {
      System.err.println(error);
    }
    // The library drops the acks of deliveries from before a recovery.
    String current = recoveries.get() + " ";
    String sent = outcome;
    return receipts.stream().map(it -> it.startsWith(current) ? sent : "unknown").toList();
  }
}
