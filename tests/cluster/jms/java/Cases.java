import jakarta.jms.Destination;
import jakarta.jms.JMSConsumer;
import jakarta.jms.JMSContext;
import jakarta.jms.JMSException;
import jakarta.jms.JMSRuntimeException;
import jakarta.jms.Message;
import jakarta.jms.Queue;
import jakarta.jms.Topic;
import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Method;
import java.lang.reflect.Modifier;
import java.util.ArrayList;
import java.util.List;
import java.util.Objects;
import java.util.StringJoiner;
import java.util.UUID;
import java.util.stream.IntStream;
import org.apache.qpid.jms.JmsConnectionFactory;
import org.apache.qpid.jms.JmsQueue;
import org.apache.qpid.jms.JmsTopic;

/**
 * Runs the cases for Qpid JMS: Cases artemis|millrace PORT,... [NAME]. Each public method of a
 * subclass is a case. Each connection goes to the next port.
 */
abstract class Cases {
  static final long WAIT_MS = 30_000;
  static String[] ports;
  private static int turn;

  final String name = "case-" + UUID.randomUUID();
  final Queue queue = new JmsQueue(name);
  final Topic topic = new JmsTopic(name + ".news");
  private final List<JMSContext> contexts = new ArrayList<>();

  public static void main(String[] arguments) throws Exception {
    start(arguments[1]);
    var kinds = new ArrayList<>(List.of(QueueCases.class, TopicCases.class, TransactedCases.class));
    if (arguments[0].equals("millrace")) {
      kinds.add(MillraceCases.class);
    }
    String wanted = arguments.length > 2 ? arguments[2] : ".*";
    int passed = 0;
    int all = 0;
    for (var kind : kinds) {
      for (Method method : kind.getDeclaredMethods()) {
        if (Modifier.isPublic(method.getModifiers()) && method.getName().matches(wanted)) {
          passed += kind.getDeclaredConstructor().newInstance().passes(method) ? 1 : 0;
          all++;
        }
      }
    }
    System.out.println(passed + " of " + all + " cases pass");
    System.exit(passed == all && all > 0 ? 0 : 1);
  }

  /** Takes the ports, and lets an exception end the program, whose connections would keep it. */
  static void start(String portList) {
    ports = portList.split(",");
    Thread.setDefaultUncaughtExceptionHandler((thread, error) -> fail(error));
  }

  static void fail(Throwable error) {
    error.printStackTrace();
    System.exit(1);
  }

  boolean passes(Method method) throws IllegalAccessException {
    try {
      method.invoke(this);
      return true;
    } catch (InvocationTargetException failure) {
      System.out.println("FAILED " + method.getName() + ": " + failure.getCause());
      failure.getCause().printStackTrace();
      return false;
    } finally {
      contexts.forEach(JMSContext::close);
    }
  }

  JMSContext connect() {
    return connect(JMSContext.AUTO_ACKNOWLEDGE);
  }

  JMSContext connect(int mode, String... options) {
    var url = new StringJoiner("&", "amqp://127.0.0.1:" + ports[turn++ % ports.length] + "?", "");
    url.add("jms.requestTimeout=" + WAIT_MS).add("jms.sendTimeout=" + WAIT_MS);
    // The client would otherwise hide a message that the broker has failed to expire.
    url.add("jms.localMessageExpiry=false");
    List.of(options).forEach(url::add);
    var context = new JmsConnectionFactory(url.toString()).createContext("guest", "guest", mode);
    contexts.add(context);
    return context;
  }

  /** Connects with the client id of this case. */
  JMSContext identified() {
    var context = connect();
    context.setClientID(name);
    return context;
  }

  /** Sends texts, each of which is also the property `text`. */
  static void send(JMSContext context, Destination to, String... texts) {
    for (String text : texts) {
      context.createProducer().setProperty("text", text).send(to, text);
    }
  }

  static String[] numbers(int count) {
    return IntStream.range(0, count).mapToObj(Integer::toString).toArray(String[]::new);
  }

  static Message next(JMSConsumer consumer) {
    return Objects.requireNonNull(consumer.receive(WAIT_MS), "no message has arrived");
  }

  static Message next(JMSConsumer consumer, String text) throws JMSException {
    Message message = next(consumer);
    equal(text, message.getBody(String.class));
    return message;
  }

  /** Receives these texts in order, and then finds no more. */
  static void only(JMSConsumer consumer, String... texts) throws JMSException {
    for (String text : texts) {
      next(consumer, text);
    }
    equal(null, consumer.receiveBodyNoWait(String.class));
  }

  static List<String> browse(JMSContext context, Queue queue, String selector) throws JMSException {
    var texts = new ArrayList<String>();
    try (var browser = context.createBrowser(queue, selector)) {
      for (var messages = browser.getEnumeration(); messages.hasMoreElements(); ) {
        texts.add(((Message) messages.nextElement()).getBody(String.class));
      }
    }
    return texts;
  }

  static void equal(Object wanted, Object got) {
    if (!Objects.deepEquals(wanted, got)) {
      throw new AssertionError("got " + got + "; want " + wanted);
    }
  }

  /** Returns the text of the refusal. */
  static String refused(Class<? extends JMSRuntimeException> kind, Runnable action) {
    try {
      action.run();
    } catch (JMSRuntimeException refusal) {
      if (kind.isInstance(refusal)) {
        return refusal.getMessage();
      }
      throw refusal;
    }
    throw new AssertionError("nothing was refused; want " + kind.getSimpleName());
  }
}
