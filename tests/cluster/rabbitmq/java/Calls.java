import com.rabbitmq.client.AMQP;
import com.rabbitmq.client.Channel;
import com.rabbitmq.client.ConnectionFactory;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.LongAdder;

/**
 * Prints the calls of each second, where every call has a new exclusive queue for its reply, which
 * PerfTest cannot do: Calls SECONDS CALLERS HOST...
 */
final class Calls {
  private static final LongAdder CALLS = new LongAdder();

  public static void main(String[] arguments) throws Exception {
    Channel server = connect(arguments[2]);
    server.queueDeclare("calls", true, false, false, Map.of("x-queue-type", "quorum"));
    server.basicQos(200);
    server.basicConsume(
        "calls",
        (tag, request) -> {
          server.basicPublish("", request.getProperties().getReplyTo(), null, request.getBody());
          server.basicAck(request.getEnvelope().getDeliveryTag(), false);
        },
        tag -> {});
    for (int caller = 0; caller < Integer.parseInt(arguments[1]); caller++) {
      Channel channel = connect(arguments[2 + caller % (arguments.length - 2)]);
      new Thread(() -> callForEver(channel)).start();
    }
    for (int second = 0; second < Integer.parseInt(arguments[0]); second++) {
      long began = System.nanoTime();
      Thread.sleep(1000);
      System.out.println("calls " + CALLS.sumThenReset() * 1e9 / (System.nanoTime() - began));
    }
    Runtime.getRuntime().halt(0);
  }

  private static Channel connect(String host) throws Exception {
    var factory = new ConnectionFactory();
    factory.setHost(host);
    return factory.newConnection().createChannel();
  }

  private static void callForEver(Channel channel) {
    try {
      while (true) {
        String queue = channel.queueDeclare().getQueue();
        var reply = new CompletableFuture<Object>();
        channel.basicConsume(queue, true, (tag, it) -> reply.complete(it), tag -> {});
        var properties = new AMQP.BasicProperties.Builder().replyTo(queue).build();
        channel.basicPublish("", "calls", properties, new byte[100]);
        reply.get(60, TimeUnit.SECONDS);
        channel.queueDelete(queue);
        CALLS.increment();
      }
    } catch (Exception error) {
      error.printStackTrace();
      Runtime.getRuntime().halt(1);
    }
  }
}
