import jakarta.jms.Connection;
import jakarta.jms.JMSException;
import jakarta.jms.Message;
import jakarta.jms.MessageConsumer;
import jakarta.jms.MessageProducer;
import jakarta.jms.Session;
import java.io.IOException;
import java.io.PrintStream;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.util.Scanner;
import org.apache.qpid.jms.JmsConnectionFactory;

/** Qpid JMS for `clients.py`: Puppet PORT. Each socket is a session, and each line a call. */
final class Puppet {
  private Connection connection;
  private Session session;
  private MessageProducer producer;
  private MessageConsumer consumer;
  private Message last;

  public static void main(String[] arguments) throws IOException {
    int port = Integer.parseInt(arguments[0]);
    try (var listener = new ServerSocket(port, 100, InetAddress.getLoopbackAddress())) {
      while (true) {
        Socket socket = listener.accept();
        new Thread(() -> new Puppet().serve(socket)).start();
      }
    }
  }

  private void serve(Socket socket) {
    try (var in = new Scanner(socket.getInputStream());
        var out = new PrintStream(socket.getOutputStream(), true)) {
      while (in.hasNextLine()) {
        try {
          out.print("ok " + call(in.nextLine().split(" ")) + "\n");
        } catch (JMSException e) {
          out.print("error " + e.toString().replace('\n', ' ') + "\n");
        }
      }
    } catch (IOException e) {
      e.printStackTrace();
    }
  }

  private String call(String[] words) throws JMSException {
    switch (words[0]) {
      case "connect" -> {
        connection = new JmsConnectionFactory("amqp://127.0.0.1:" + words[1]).createConnection();
        connection.start();
        session = connection.createSession(Integer.parseInt(words[2]));
      }
      case "produce" -> producer = session.createProducer(session.createQueue(words[1]));
      case "consume" -> consumer = session.createConsumer(session.createQueue(words[1]));
      case "send" -> {
        producer.setTimeToLive(Long.parseLong(words[2]));
        producer.send(session.createTextMessage(words[1]));
      }
      case "take" -> {
        Message message = consumer.receive(Long.parseLong(words[1]));
        if (message != null) {
          last = message;
          int count = last.getIntProperty("JMSXDeliveryCount");
          return last.getBody(String.class) + " " + last.getJMSRedelivered() + " " + count;
        }
      }
      case "acknowledge" -> last.acknowledge();
      case "recover" -> session.recover();
      case "commit" -> session.commit();
      case "rollback" -> session.rollback();
      case "close" -> connection.close();
      default -> throw new IllegalArgumentException(words[0]);
    }
    return "";
  }
}
