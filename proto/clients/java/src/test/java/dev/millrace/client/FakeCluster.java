package dev.millrace.client;

import io.grpc.InsecureServerCredentials;
import io.grpc.ServerServiceDefinition;
import java.io.IOException;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CopyOnWriteArrayList;

/** A cluster of fake brokers with one shard, in which the test says who leads. */
final class FakeCluster implements AutoCloseable {
  private final Map<String, String> addresses = new ConcurrentHashMap<>();
  private final Map<String, FakeBroker> brokers = new ConcurrentHashMap<>();
  private final Map<String, List<FakeBroker.Call<Protocol.RoutingRequest, Protocol.RoutingState>>>
      watching = new ConcurrentHashMap<>();
  private volatile String leader = "";

  /** Starts brokers with these names. */
  FakeCluster(String... names) throws IOException {
    for (String name : names) {
      FakeBroker broker =
          new FakeBroker(
              FakeCluster::store,
              FakeCluster::deliver,
              InsecureServerCredentials.create(),
              "http",
              List.of(routing(name)));
      brokers.put(name, broker);
      addresses.put(name, broker.url().replace("http://", ""));
    }
  }

  /** Acknowledges a frame with one small message, and grants credit for another one. */
  private static void store(
      Protocol.PublishFrame frame,
      FakeBroker.Call<Protocol.PublishFrame, Protocol.PublishReply> call) {
    Protocol.PublishReply grant = new Protocol.PublishReply();
    grant.credit = new Protocol.PublishCredit();
    grant.credit.messages = 1;
    grant.credit.bytes = 1 << 10;
    call.send(grant);
    call.send(PublishTest.decision(frame.sequence, PublishTest.stored(0)));
  }

  /** Gives one message to each stream that does not hold it, and confirms all settlements. */
  private static void deliver(
      Protocol.ConsumeFrame frame,
      FakeBroker.Call<Protocol.ConsumeFrame, Protocol.ConsumeReply> call) {
    boolean isHeld = frame.open == null || !frame.open.held.isEmpty();
    (isHeld ? new FakeQueue() : new FakeQueue("held")).heard(frame, call);
  }

  FakeBroker broker(String name) {
    return brokers.get(name);
  }

  /** Adds a node that has this address, and is not running. */
  void add(String name, String address) {
    addresses.put(name, address);
  }

  void lead(String name) {
    leader = name;
    watching.forEach((node, calls) -> calls.forEach(call -> call.send(state(node))));
  }

  private Protocol.RoutingState state(String node) {
    Protocol.RoutingState state = new Protocol.RoutingState();
    state.clusterId = "ö";
    state.nodeId = node;
    addresses.forEach((name, address) -> {
      Protocol.RoutingNode known = new Protocol.RoutingNode();
      known.nodeId = name;
      known.clientAddress = address;
      state.nodes.add(known);
    });
    Protocol.ShardLeader led = new Protocol.ShardLeader();
    led.shard = 1;
    led.nodeId = leader;
    state.leaders.add(led);
    return state;
  }

  private ServerServiceDefinition routing(String name) {
    List<FakeBroker.Call<Protocol.RoutingRequest, Protocol.RoutingState>> calls =
        new CopyOnWriteArrayList<>();
    watching.put(name, calls);
    FakeBroker.Handler<Protocol.RoutingRequest, Protocol.RoutingState> watch =
        new FakeBroker.Handler<>(calls, (question, call) -> call.send(state(name)));
    watch.isLasting = true;
    FakeBroker.Handler<Protocol.RoutingRequest, Protocol.RoutingState> metadata =
        new FakeBroker.Handler<>(
            new CopyOnWriteArrayList<>(), (question, call) -> call.send(state(name)));
    FakeBroker.Handler<Protocol.LocateRequest, Protocol.LocateResponse> locate =
        new FakeBroker.Handler<>(
            new CopyOnWriteArrayList<>(),
            (question, call) -> {
              Protocol.LocateResponse answer = new Protocol.LocateResponse();
              Protocol.Located located = new Protocol.Located();
              located.shards.add(1);
              answer.located.add(located);
              call.send(answer);
            });
    return ServerServiceDefinition.builder("millrace.v1.Routing")
        .addMethod(Routing.WATCH, watch)
        .addMethod(FeatureLevel.METADATA, metadata)
        .addMethod(TopicEnds.LOCATE, locate)
        .build();
  }

  @Override
  public void close() {
    brokers.values().forEach(FakeBroker::close);
  }
}
