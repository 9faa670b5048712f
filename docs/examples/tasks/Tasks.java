import com.sun.net.httpserver.HttpServer;
import dev.millrace.client.Client;
import dev.millrace.client.Handler;
import dev.millrace.client.Message;
import dev.millrace.client.MillraceException;
import dev.millrace.client.Position;
import dev.millrace.client.Reject;
import dev.millrace.client.Work;
import java.io.IOException;
import java.net.InetSocketAddress;
import java.time.Duration;
import java.util.List;

/** The ten tasks of docs/guides/client-tasks.md, which shows the parts between `task` and `end`. */
public class Tasks {
  private static final InetSocketAddress PROBE =
      new InetSocketAddress(
          System.getenv().getOrDefault("PROBE_HOST", "127.0.0.1"),
          Integer.parseInt(System.getenv().getOrDefault("PROBE_PORT", "8080")));

  public static void main(String[] arguments) throws IOException {
    // task: Connect
    var client = Client.connect(); // at the end: close(), or try-with-resources
    // end
    try (client) {
      publish(client);
      receive(client);
      ask(client);
      serve(client);
    }
  }

  private static void publish(Client client) {
    // task: Publish a message
    var receipt = client.publish("queue/billing", Message.of("5 EUR").withKey("customer-7"));
    System.out.println("stored at " + receipt.offset().orElseThrow());
    // end

    // task: Publish many
    try (var orders = client.publisher("topic/orders")) {
      for (var line : List.of("7 EUR", "9 XYZ")) {
        orders.send(Message.of(line).withSubject("order.eu.created"));
      }
    }
    // end

    // task: Handle an error
    try {
      client.publish("queue/missing", Message.of("5 EUR"));
    } catch (MillraceException error) {
      System.out.println("refused: " + error.reason());
    }
    // end
  }

  private static void receive(Client client) {
    // task: Take messages one by one
    try (var orders = client.consume("queue/billing", 3)) {
      for (var order : orders) {
        if (order.text().endsWith("EUR")) {
          System.out.println("took " + order.text());
          order.accept();
        } else {
          order.reject("unknown currency");
        }
      }
    }
    // end

    // task: Read dead letters
    try (var letters = client.consume("queue/billing/dead", 1)) {
      for (var letter : letters) {
        System.out.println("dead: " + letter.death().orElseThrow().note());
        letter.accept();
      }
    }
    // end

    // task: Read a topic
    try (var events = client.readToEnd("topic/orders", Position.earliest())) {
      for (var event : events) {
        System.out.println("read " + event.offset() + " " + event.text());
      }
    }
    // end
  }

  /** Plays both the service that asks and the one that answers. */
  private static void ask(Client client) {
    // task: Request and reply
    var answering = client.work("queue/rates", question -> question.reply(Message.of("1.08")));

    var rate = client.request("queue/rates", Message.of("EUR"), Duration.ofSeconds(30));
    System.out.println("rate " + rate.text());
    // end
    answering.close();
  }

  /** Runs as the pod of a Deployment. */
  private static void serve(Client client) throws IOException {
    // task: Report readiness
    var server = HttpServer.create(PROBE, 0);
    server.createContext(
        "/ready", probe -> probe.sendResponseHeaders(client.health().connected() ? 200 : 503, -1));
    server.start();
    // end

    try {
      // task: Work until SIGTERM
      Handler charge =
          order -> {
            if (order.payload().length == 0) {
              throw new Reject("empty");
            }
            System.out.println("charged " + order.text());
          };
      var worker = client.work("queue/billing", charge, Work.concurrency(20).orderByKey());
      Runtime.getRuntime().addShutdownHook(new Thread(worker::close));
      worker.join();
      // end
    } finally {
      server.stop(0);
    }
  }
}
