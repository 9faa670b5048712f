package dev.millrace.client;

import io.grpc.Grpc;
import io.grpc.InsecureServerCredentials;
import io.grpc.Metadata;
import io.grpc.MethodDescriptor;
import io.grpc.Server;
import io.grpc.ServerCall;
import io.grpc.ServerCallHandler;
import io.grpc.ServerCredentials;
import io.grpc.ServerServiceDefinition;
import io.grpc.Status;
import io.grpc.okhttp.OkHttpServerBuilder;
import java.io.IOException;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.util.List;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.function.BooleanSupplier;

/** A fake broker that answers as a test tells it, and records what it receives. */
final class FakeBroker implements AutoCloseable {
  final List<Call<Protocol.PublishFrame, Protocol.PublishReply>> publishing =
      new CopyOnWriteArrayList<>();
  final List<Call<Protocol.ConsumeFrame, Protocol.ConsumeReply>> consuming =
      new CopyOnWriteArrayList<>();

  private final Server server;
  private final String scheme;

  /** Answers the frames of a call. */
  interface Answers<F extends WireWriter.Part, R extends WireWriter.Part> {
    void heard(F frame, Call<F, R> call) throws InterruptedException;
  }

  FakeBroker(
      Answers<Protocol.PublishFrame, Protocol.PublishReply> publish,
      Answers<Protocol.ConsumeFrame, Protocol.ConsumeReply> consume)
      throws IOException {
    this(publish, consume, InsecureServerCredentials.create(), "http");
  }

  FakeBroker(
      Answers<Protocol.PublishFrame, Protocol.PublishReply> publish,
      Answers<Protocol.ConsumeFrame, Protocol.ConsumeReply> consume,
      ServerCredentials credentials,
      String scheme)
      throws IOException {
    this(publish, consume, credentials, scheme, List.of());
  }

  FakeBroker(
      Answers<Protocol.PublishFrame, Protocol.PublishReply> publish,
      Answers<Protocol.ConsumeFrame, Protocol.ConsumeReply> consume,
      ServerCredentials credentials,
      String scheme,
      List<ServerServiceDefinition> others)
      throws IOException {
    this.scheme = scheme;
    Handler<Protocol.PublishFrame, Protocol.PublishReply> publisher =
        new Handler<>(publishing, publish);
    publisher.greeting = new Protocol.PublishReply();
    publisher.greeting.credit = new Protocol.PublishCredit();
    publisher.greeting.credit.messages = 1_000;
    publisher.greeting.credit.bytes = 1 << 20;
    InetSocketAddress any = new InetSocketAddress(InetAddress.getLoopbackAddress(), 0);
    server =
        OkHttpServerBuilder.forPort(any, credentials)
            .addService(service("Publisher", Outbox.PUBLISH, publisher))
            .addService(service("Consumer", Session.CONSUME, new Handler<>(consuming, consume)))
            .addServices(others)
            .build()
            .start();
  }

  private static <F, R> ServerServiceDefinition service(
      String name, MethodDescriptor<F, R> method, ServerCallHandler<F, R> handler) {
    return ServerServiceDefinition.builder("millrace.v1." + name)
        .addMethod(method, handler)
        .build();
  }

  String url() {
    return scheme + "://localhost:" + server.getPort();
  }

  @Override
  public void close() {
    server.shutdownNow();
  }

  /** Waits until a condition holds. Fails after a time limit. */
  static void until(BooleanSupplier condition) throws InterruptedException {
    long end = System.nanoTime() + 10_000_000_000L;
    while (!condition.getAsBoolean()) {
      if (System.nanoTime() > end) {
        throw new AssertionError("did not happen within 10 s");
      }
      Thread.sleep(2);
    }
  }

  /** A call, with the frames that have arrived. */
  static final class Call<F extends WireWriter.Part, R extends WireWriter.Part> {
    final List<F> frames = new CopyOnWriteArrayList<>();
    private final ServerCall<Wire.Sized<F>, Wire.Sized<R>> call;
    private final Metadata headers;

    Call(ServerCall<Wire.Sized<F>, Wire.Sized<R>> call, Metadata headers) {
      this.call = call;
      this.headers = headers;
    }

    /** A header of the call; null if it is missing. */
    String header(String name) {
      return headers.get(Metadata.Key.of(name, Metadata.ASCII_STRING_MARSHALLER));
    }

    /** Address and port of the client's connection. */
    String peer() {
      return call.getAttributes().get(Grpc.TRANSPORT_ATTR_REMOTE_ADDR).toString();
    }

    synchronized void send(R reply) {
      call.sendMessage(new Wire.Sized<>(reply, 0));
    }

    synchronized void end() {
      call.close(Status.OK, new Metadata());
    }

    /** Ends the call like a broker that crashes. */
    synchronized void fail() {
      call.close(Status.UNAVAILABLE.withDescription("gone"), new Metadata());
    }
  }

  static final class Handler<F extends WireWriter.Part, R extends WireWriter.Part>
      implements ServerCallHandler<Wire.Sized<F>, Wire.Sized<R>> {
    private final List<Call<F, R>> calls;
    private final Answers<F, R> answers;
    private R greeting;

    /** Whether the call goes on when the client has sent everything. */
    boolean isLasting;

    Handler(List<Call<F, R>> calls, Answers<F, R> answers) {
      this.calls = calls;
      this.answers = answers;
    }

    @Override
    public ServerCall.Listener<Wire.Sized<F>> startCall(
        ServerCall<Wire.Sized<F>, Wire.Sized<R>> made, Metadata headers) {
      Call<F, R> call = new Call<>(made, headers);
      calls.add(call);
      made.request(Integer.MAX_VALUE);
      made.sendHeaders(new Metadata());
      if (greeting != null) {
        call.send(greeting);
      }
      return new ServerCall.Listener<>() {
        @Override
        public void onMessage(Wire.Sized<F> frame) {
          call.frames.add(frame.message());
          try {
            answers.heard(frame.message(), call);
          } catch (InterruptedException end) {
            Thread.currentThread().interrupt();
          }
        }

        @Override
        public void onHalfClose() {
          if (!isLasting) {
            made.close(Status.OK, new Metadata());
          }
        }
      };
    }
  }
}
