import jakarta.jms.JMSContext;
import jakarta.jms.Queue;
import java.util.List;
import java.util.stream.Stream;
import org.apache.qpid.jms.JmsQueue;

/** Transacted sessions. */
final class TransactedCases extends Cases {
  private final Queue results = new JmsQueue(name + ".results");
  private final JMSContext session = connect(JMSContext.SESSION_TRANSACTED);

  public void sendsAppearAtTheCommit() throws Exception {
    var reader = connect();
    var all = List.of(queue, topic, reader.createTemporaryQueue());
    final var consumers = all.stream().map(reader::createConsumer).toList();
    all.forEach(to -> send(session, to, "dropped"));
    session.rollback();
    all.forEach(to -> send(session, to, "a", "b"));
    for (var consumer : consumers) {
      only(consumer);
    }
    session.commit();
    for (var consumer : consumers) {
      only(consumer, "a", "b");
    }
  }

  public void commitsNeedNoWorkAndNoSubscriber() {
    session.commit();
    session.rollback();
    send(session, topic, "unheard");
    session.commit();
  }

  public void rollbacksRedeliverInOrderAndCount() throws Exception {
    send(connect(), queue, "a", "b", "c");
    var consumer = session.createConsumer(queue);
    for (int round = 1; round <= 3; round++) {
      equal(round, next(consumer, "a").getIntProperty("JMSXDeliveryCount"));
      next(consumer, "b");
      send(session, results, "round " + round);
      session.rollback();
    }
    only(consumer, "a", "b", "c");
    send(session, results, "done");
    session.commit();
    session.close();
    only(connect().createConsumer(results), "done");
    only(connect().createConsumer(queue));
  }

  public void closingRollsBack() throws Exception {
    send(connect(), queue, "a");
    next(session.createConsumer(queue), "a");
    send(session, results, "dropped");
    session.close();
    equal(true, next(connect().createConsumer(queue), "a").getJMSRedelivered());
    only(connect().createConsumer(results));
  }

  public void consumersMayCloseBeforeTheCommit() throws Exception {
    send(connect(), queue, "a", "b");
    try (var consumer = session.createConsumer(queue)) {
      next(consumer, "a");
    }
    session.commit();
    only(connect().createConsumer(queue), "b");
  }

  public void oneCommitTakesFromSeveralQueues() throws Exception {
    var queues = Stream.of(numbers(6)).map(it -> new JmsQueue(name + it)).toList();
    var other = connect();
    for (var from : queues) {
      send(other, from, "a");
      next(session.createConsumer(from), "a");
    }
    send(session, results, "joined");
    session.commit();
    session.close();
    only(other.createConsumer(results), "joined");
    for (var from : queues) {
      only(other.createConsumer(from));
    }
  }

  public void sessionsOfOneConnectionAreIndependent() throws Exception {
    try (var other = session.createContext(JMSContext.SESSION_TRANSACTED)) {
      send(session, queue, "dropped");
      send(other, queue, "kept");
      session.rollback();
      other.commit();
    }
    only(connect().createConsumer(queue), "kept");
  }

  public void commitsKeepPrioritiesAndDelays() throws Exception {
    session.createProducer().setDeliveryDelay(2000).send(results, "late");
    send(session, queue, "usual");
    session.createProducer().setPriority(9).send(queue, "urgent");
    session.commit();
    var late = next(connect().createConsumer(results), "late");
    equal(true, System.currentTimeMillis() >= late.getJMSDeliveryTime());
    only(connect().createConsumer(queue), "urgent", "usual");
  }

  public void transactionsHoldHundredsOfMessages() throws Exception {
    send(session, queue, numbers(800));
    session.commit();
    only(session.createConsumer(queue), numbers(800));
    session.commit();
    session.close();
    only(connect().createConsumer(queue));
  }
}
