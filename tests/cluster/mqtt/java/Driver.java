import static java.nio.charset.StandardCharsets.UTF_8;

import com.google.gson.Gson;
import com.hivemq.client.mqtt.MqttGlobalPublishFilter;
import com.hivemq.client.mqtt.datatypes.MqttQos;
import com.hivemq.client.mqtt.lifecycle.MqttClientDisconnectedContext;
import com.hivemq.client.mqtt.lifecycle.MqttDisconnectSource;
import com.hivemq.client.mqtt.mqtt5.Mqtt5AsyncClient;
import com.hivemq.client.mqtt.mqtt5.Mqtt5Client;
import com.hivemq.client.mqtt.mqtt5.datatypes.Mqtt5UserProperties;
import com.hivemq.client.mqtt.mqtt5.exceptions.Mqtt5ConnAckException;
import com.hivemq.client.mqtt.mqtt5.exceptions.Mqtt5DisconnectException;
import com.hivemq.client.mqtt.mqtt5.exceptions.Mqtt5PubAckException;
import com.hivemq.client.mqtt.mqtt5.exceptions.Mqtt5PubRecException;
import com.hivemq.client.mqtt.mqtt5.exceptions.Mqtt5SubAckException;
import com.hivemq.client.mqtt.mqtt5.message.publish.Mqtt5Publish;
import com.hivemq.client.mqtt.mqtt5.message.publish.Mqtt5PublishResult;
import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;

/**
 * Drives HiveMQ's client: {@code Driver PORT CLIENT_ID EXPIRY_SECONDS [TOKEN_FILE]}. Commands and
 * answers are described in tests/cluster/tests/suite/fronts/mqtt/client.rs.
 */
public final class Driver {
  private static final int UNKNOWN = -1;

  private record Message(String topic, String body, Map<String, String> properties) {}

  private record Command(String command, String filter, int qos, List<Message> messages) {}

  private final BlockingQueue<Mqtt5Publish> inbox = new LinkedBlockingQueue<>();
  private final List<Mqtt5Publish> held = new ArrayList<>();
  private final long expiry;
  private final Mqtt5AsyncClient client;

  private Driver(String[] arguments) throws Exception {
    expiry = Long.parseLong(arguments[2]);
    var builder =
        Mqtt5Client.builder()
            .serverHost("127.0.0.1")
            .serverPort(Integer.parseInt(arguments[0]))
            .identifier(arguments[1])
            .addDisconnectedListener(this::disconnected);
    if (arguments.length > 3) {
      byte[] token = Files.readAllBytes(Path.of(arguments[3]));
      builder = builder.simpleAuth().username("device").password(token).applySimpleAuth();
    }
    client = builder.buildAsync();
    client.publishes(MqttGlobalPublishFilter.ALL, inbox::add, expiry == 0);
  }

  /** Answers the commands on stdin. */
  public static void main(String[] arguments) throws Exception {
    Driver driver = new Driver(arguments);
    Gson json = new Gson();
    var lines = new BufferedReader(new InputStreamReader(System.in, UTF_8));
    for (String line = lines.readLine(); line != null; line = lines.readLine()) {
      System.out.println(json.toJson(driver.answer(json.fromJson(line, Command.class))));
    }
    System.exit(0);
  }

  private void disconnected(MqttClientDisconnectedContext context) {
    Throwable cause = context.getCause();
    System.err.println("disconnected: " + cause);
    // This client hangs up when the broker breaks a rule, and that has to fail the test.
    if (context.getSource() == MqttDisconnectSource.CLIENT
        && cause instanceof Mqtt5DisconnectException) {
      Runtime.getRuntime().halt(1);
    }
    if (expiry == 0) {
      // The library sends nothing for messages of an earlier connection.
      for (Mqtt5Publish stale = inbox.poll(); stale != null; stale = inbox.poll()) {
        stale.acknowledge();
      }
    }
    if (List.of(UNKNOWN, 0x88, 0x89).contains(code(cause))) {
      context.getReconnector().reconnect(true).delay(100, TimeUnit.MILLISECONDS);
    }
  }

  private static int code(Throwable error) {
    if (error instanceof Mqtt5ConnAckException refusal) {
      return refusal.getMqttMessage().getReasonCode().getCode();
    } else if (error instanceof Mqtt5PubAckException refusal) {
      return refusal.getMqttMessage().getReasonCode().getCode();
    } else if (error instanceof Mqtt5PubRecException refusal) {
      return refusal.getMqttMessage().getReasonCode().getCode();
    } else if (error instanceof Mqtt5SubAckException refusal) {
      return refusal.getMqttMessage().getReasonCodes().get(0).getCode();
    }
    return error.getCause() == null ? UNKNOWN : code(error.getCause());
  }

  private static int code(Mqtt5PublishResult result) {
    if (result instanceof Mqtt5PublishResult.Mqtt5Qos1Result acknowledged) {
      return acknowledged.getPubAck().getReasonCode().getCode();
    }
    return result.getError().map(Driver::code).orElse(0);
  }

  private int connect() {
    var connect = client.connectWith().cleanStart(true).sessionExpiryInterval(expiry);
    var connack = connect.restrictions().receiveMaximum(10).applyRestrictions().send();
    return connack.handle((ignored, error) -> error == null ? 0 : code(error)).join();
  }

  private CompletableFuture<Integer> publish(Message message, MqttQos qos) {
    var properties = Mqtt5UserProperties.builder();
    message.properties().forEach(properties::add);
    return client
        .publishWith()
        .topic(message.topic())
        .qos(qos)
        .payload(message.body().getBytes(UTF_8))
        .userProperties(properties.build())
        .send()
        .handle((result, error) -> error == null ? code(result) : code(error));
  }

  private int subscribe(String filter, MqttQos qos) {
    var suback = client.subscribeWith().topicFilter(filter).qos(qos).send();
    return suback
        .handle((ack, error) -> error == null ? ack.getReasonCodes().get(0).getCode() : code(error))
        .join();
  }

  private List<String> take() throws InterruptedException {
    List<String> bodies = new ArrayList<>();
    for (var next = inbox.poll(200, TimeUnit.MILLISECONDS); next != null; next = inbox.poll()) {
      bodies.add(new String(next.getPayloadAsBytes(), UTF_8));
      if (expiry == 0) {
        held.add(next);
      }
    }
    return bodies;
  }

  private Object answer(Command command) throws InterruptedException {
    MqttQos qos = MqttQos.fromCode(command.qos());
    return switch (command.command()) {
      case "connect" -> connect();
      case "publish" -> {
        var sent = command.messages().stream().map(message -> publish(message, qos)).toList();
        yield sent.stream().map(CompletableFuture::join).toList();
      }
      case "subscribe" -> subscribe(command.filter(), qos);
      case "take" -> take();
      case "acknowledge" -> {
        held.forEach(Mqtt5Publish::acknowledge);
        held.clear();
        yield null;
      }
      default -> throw new IllegalArgumentException(command.command());
    };
  }
}
