package dev.millrace.client;

import io.grpc.CallOptions;
import io.grpc.ChannelCredentials;
import io.grpc.ConnectivityState;
import io.grpc.InsecureChannelCredentials;
import io.grpc.ManagedChannel;
import io.grpc.Metadata;
import io.grpc.MethodDescriptor;
import io.grpc.ProxyDetector;
import io.grpc.okhttp.OkHttpChannelBuilder;
import java.lang.System.Logger;
import java.net.URI;
import java.time.Duration;
import java.util.ArrayList;
import java.util.HashSet;
import java.util.List;
import java.util.Objects;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.Function;

/**
 * The connections to one of the given servers, and to nodes that lead queues and topics. All
 * methods run on the client's loop.
 */
final class Connection {
  static final Logger LOG = System.getLogger("dev.millrace.client");

  /**
   * Upper bound for a reply: 4 MiB of messages or one message of the largest size, and the
   * overhead.
   */
  private static final int REPLY_BYTES_MAX = 20 << 20;

  /**
   * Upper bound for the calls of one connection. A broker allows 1000, and lets further ones wait.
   */
  private static final int STREAMS_MAX = 900;

  private static final int WINDOW_BYTES = 4 << 20;
  private static final int SEND_AHEAD_BYTES = 1 << 20;

  /** Interval of keep-alive pings. gRPC does not allow a shorter one. */
  private static final int KEEPALIVE_SECONDS = 10;

  private static final int KEEPALIVE_TIMEOUT_SECONDS = 5;

  /** Names the node that a call is meant for, and its cluster. */
  private static final Metadata.Key<String> RECIPIENT =
      Metadata.Key.of("millrace-to", Metadata.ASCII_STRING_MARSHALLER);

  /** Transient reasons that another server would have, too. */
  private static final Set<String> SAME_EVERYWHERE =
      Set.of("OVERLOADED", "CREDENTIAL_EXPIRED", "QUOTA_EXCEEDED");

  /** Time for which a refusal is no reason to leave a broker that replaces a silent one. */
  private static final long REPLACED_NANOS = TimeUnit.SECONDS.toNanos(30);

  final Probes probes;

  private final Loop loop;
  private final AtomicInteger level = new AtomicInteger();
  private final List<URI> servers;
  private final TlsFiles tls;
  private final ProxyDetector proxy = ForwardProxy.ofEnvironment();
  private final Token token;
  private final Routing routing;
  private final Set<Stream<?, ?>> streams = new HashSet<>();
  private ManagedChannel channel;
  private int server;

  /** The node that replaces the given server while that is silent; otherwise null. */
  private ClusterView.Node standIn;

  private long staysUntil = System.nanoTime();
  private long heardAt;
  private boolean wasHeard;
  private boolean isLost;
  private boolean isClosed;

  Connection(Loop loop, List<URI> servers, ClientOptions options) {
    this.loop = loop;
    this.servers = servers;
    tls = options.tls;
    token = options.token;
    probes = new Probes(this, options.listener);
    routing = new Routing(this, options.isDirect);
  }

  /** Parses URLs that are separated by commas. */
  static List<URI> servers(String urls) {
    List<URI> servers = new ArrayList<>();
    for (String text : urls.split(",", -1)) {
      URI url;
      try {
        url = URI.create(text.strip());
      } catch (IllegalArgumentException wrong) {
        url = URI.create("");
      }
      boolean isKnown = "http".equals(url.getScheme()) || "https".equals(url.getScheme());
      if (!isKnown || url.getHost() == null) {
        throw new IllegalArgumentException(
            "server \"" + text.strip() + "\": write http://HOST:PORT or https://HOST:PORT");
      }
      servers.add(url);
    }
    return List.copyOf(servers);
  }

  Loop loop() {
    return loop;
  }

  Routing routing() {
    return routing;
  }

  /** The highest feature level that the cluster is known to have. For any thread. */
  int level() {
    return level.get();
  }

  /** Notes what a broker has said; null if it knows no levels. For any thread. */
  void noteLevel(Integer told) {
    level.accumulateAndGet(told == null ? 0 : told, Math::max);
  }

  /** Index of the given server in use. */
  int server() {
    return server;
  }

  /** Whether there is a connection now. If there is none, this call starts to open one. */
  boolean isConnected() {
    return !isClosed && channel().getState(true) == ConnectivityState.READY;
  }

  /** Time since the last data from a broker; empty if there never was any. */
  Optional<Duration> silence() {
    return wasHeard ? Optional.of(Duration.ofNanos(System.nanoTime() - heardAt)) : Optional.empty();
  }

  /**
   * Opens a call.
   *
   * @throws MillraceException if the client is closed, or the authorities or the token cannot be
   *     read
   */
  <F extends WireWriter.Part, R extends WireWriter.Part> Stream<F, R> open(
      Route route,
      MethodDescriptor<Wire.Sized<F>, Wire.Sized<R>> method,
      Stream.Listener<R> listener) {
    return openExactly(withStandIn(route), method, listener);
  }

  /** Opens a call, and not at a stand-in of the given server. */
  <F extends WireWriter.Part, R extends WireWriter.Part> Stream<F, R> openExactly(
      Route route,
      MethodDescriptor<Wire.Sized<F>, Wire.Sized<R>> method,
      Stream.Listener<R> listener) {
    Stream<F, R> stream = start(route, serverOf(route), method, listener);
    stream.watch();
    return stream;
  }

  private Route withStandIn(Route route) {
    return route.isDirect() || standIn == null ? route : new Route(standIn, route.target(), false);
  }

  private Server serverOf(Route route) {
    return route.isDirect()
        ? new Server(route.node(), 0, channel(route.node()))
        : new Server(null, server, channel());
  }

  private <F extends WireWriter.Part, R extends WireWriter.Part> Stream<F, R> start(
      Route route,
      Server to,
      MethodDescriptor<Wire.Sized<F>, Wire.Sized<R>> method,
      Stream.Listener<R> listener) {
    ManagedChannel used = to.channel();
    Metadata shown = token.metadata();
    if (route.isDirect()) {
      // Another node may have taken over the address, and refuses the call then.
      shown.put(RECIPIENT, route.node().id + "@" + escape(routing.view.cluster));
    }
    CallOptions options = CallOptions.DEFAULT.withOnReadyThreshold(SEND_AHEAD_BYTES);
    Stream<F, R> stream = new Stream<>(this, route, to, used.newCall(method, options), listener);
    streams.add(stream);
    stream.start(shown, token.renewalNanos());
    if (isFull(used)) {
      // The next call gets a new connection.
      if (route.isDirect()) {
        disconnect(route.node());
      } else {
        disconnect();
      }
    }
    return stream;
  }

  private boolean isFull(ManagedChannel used) {
    return streams.size() >= STREAMS_MAX
        && streams.stream().filter(stream -> Objects.equals(stream.channel(), used)).count()
            >= STREAMS_MAX;
  }

  /** Writes the id of a cluster as brokers write it in headers, which have only printable ASCII. */
  static String escape(String id) {
    StringBuilder escaped = new StringBuilder();
    id.codePoints()
        .forEach(letter -> {
          switch (letter) {
            case '\t' -> escaped.append("\\t");
            case '\r' -> escaped.append("\\r");
            case '\n' -> escaped.append("\\n");
            case '\'', '"', '\\' -> escaped.append('\\').appendCodePoint(letter);
            default -> {
              if (letter >= ' ' && letter <= '~') {
                escaped.appendCodePoint(letter);
              } else {
                escaped.append("\\u{").append(Integer.toHexString(letter)).append('}');
              }
            }
          }
        });
    return escaped.toString();
  }

  /** Calls a method once. A failure has no effect on the routes of later calls. */
  <F extends WireWriter.Part, R extends WireWriter.Part> CompletableFuture<R> ask(
      Route route, MethodDescriptor<Wire.Sized<F>, Wire.Sized<R>> method, F question) {
    return once(
        question,
        false,
        listener -> {
          Route chosen = withStandIn(route);
          return start(chosen, serverOf(chosen), method, listener);
        });
  }

  /** Calls a method once. Gives up on a silent server, and avoids one that fails. */
  <F extends WireWriter.Part, R extends WireWriter.Part> CompletableFuture<R> call(
      Route route, MethodDescriptor<Wire.Sized<F>, Wire.Sized<R>> method, F question) {
    return once(question, true, listener -> open(route, method, listener));
  }

  /** Asks a server for anything, over its connection if that is still open. */
  CompletableFuture<Protocol.RoutingState> probe(Server to) {
    return once(
        new Protocol.RoutingRequest(),
        false,
        listener -> {
          checkOpen();
          Route route = Route.to(to.node());
          if (to.channel() != null && !to.channel().isShutdown()) {
            return start(route, to, FeatureLevel.METADATA, listener);
          }
          if (route.isDirect()) {
            return start(route, serverOf(route), FeatureLevel.METADATA, listener);
          }
          Server fresh = new Server(null, to.index(), connect(servers.get(to.index())));
          try {
            return start(route, fresh, FeatureLevel.METADATA, listener);
          } finally {
            // The call continues until it ends.
            fresh.channel().shutdown();
          }
        });
  }

  /** Makes a call with one reply. It is withdrawn if the result is cancelled or times out. */
  private <F extends WireWriter.Part, R extends WireWriter.Part> CompletableFuture<R> once(
      F question, boolean isNoted, Function<Stream.Listener<R>, Stream<F, R>> opening) {
    CompletableFuture<R> answer = new CompletableFuture<>();
    loop.execute(() -> {
      try {
        Stream<F, R> call = opening.apply(new Answer<>(answer));
        call.send(question);
        call.finish();
        answer.exceptionally(failure -> {
          if (!(failure instanceof MillraceException error)) {
            loop.execute(call::cancel);
          } else if (isNoted && error.isTransient()) {
            loop.execute(() -> failed(call, error));
          }
          return null;
        });
      } catch (MillraceException failure) {
        answer.completeExceptionally(failure);
      }
    });
    return answer;
  }

  /** The given servers and the known nodes, except one; null for all. */
  List<Server> besides(Server one) {
    List<Server> all = new ArrayList<>();
    for (int index = 0; index < servers.size(); index++) {
      if (one == null || one.node() != null || one.index() != index) {
        all.add(new Server(null, index, null));
      }
    }
    for (ClusterView.Node node : routing.view.others(System.nanoTime())) {
      if (one == null || one.node() != node) {
        all.add(new Server(node, 0, null));
      }
    }
    return all;
  }

  /** Uses another server in place of a silent one, if that gets the calls without a leader. */
  void replace(Server silent, Server other) {
    if (silent.node() == null ? silent.index() == server : silent.node() == standIn) {
      staysUntil = System.nanoTime() + REPLACED_NANOS;
      standIn = other.node();
      if (standIn == null) {
        server = other.index();
        disconnect();
      }
    }
  }

  /**
   * Takes another route after a transient error: another one of the given servers, or a given
   * server instead of a node. If there is only one server, opens a new connection, because its name
   * may belong to another broker by now.
   *
   * @param stream null for a call to the given server that could not begin
   * @param error null if the server stops
   */
  void failed(Stream<?, ?> stream, MillraceException error) {
    Route route = stream == null ? Route.GIVEN : stream.route();
    if (error != null && error.reason().equals("CREDENTIAL_EXPIRED") && tls.certificate() != null) {
      // Only a new connection can show the renewed certificate.
      disconnect();
      routing.view.nodes().forEach(this::disconnect);
    }
    if (error != null && SAME_EVERYWHERE.contains(error.reason())) {
      return;
    }
    boolean isUnreachable =
        error != null && error.reason().equals(MillraceException.CONNECTION_LOST);
    boolean isAway = error == null || isUnreachable || error.reason().equals("DRAINING");
    if (!route.isLeader() && !isAway && System.nanoTime() - staysUntil < 0) {
      // The next server in turn might be the silent one.
      return;
    }
    if (isUnreachable && !isLost && !isClosed) {
      isLost = true;
      LOG.log(Logger.Level.INFO, "connecting again: {0}", error.getMessage());
    }
    if (isUnreachable) {
      probes.lost();
    }
    if (route.isDirect()) {
      standIn = standIn == route.node() && (isAway || !route.isLeader()) ? null : standIn;
      route.node().failed(isUnreachable, System.nanoTime());
    } else if (channel != null && (stream == null || Objects.equals(stream.channel(), channel))) {
      server = (server + 1) % servers.size();
      disconnect();
    }
  }

  /** Tells streams whose queue or topic is led by another node now. */
  void leadersChanged() {
    for (Stream<?, ?> stream : List.copyOf(streams)) {
      if (routing.view.hasMoved(stream.route().target())) {
        stream.leaderMoved();
      }
    }
  }

  /** Records that a broker has sent data. */
  void heard(Stream<?, ?> stream) {
    standIn = Objects.equals(stream.channel(), channel) ? null : standIn;
    probes.answered();
    heardAt = System.nanoTime();
    wasHeard = true;
    isLost = false;
  }

  void ended(Stream<?, ?> stream) {
    streams.remove(stream);
  }

  void close() {
    isClosed = true;
    probes.close();
    routing.close();
    for (Stream<?, ?> stream : List.copyOf(streams)) {
      stream.fail(MillraceException.closed());
    }
    disconnect();
    routing.view.nodes().forEach(this::disconnect);
  }

  /** Closes the connection to a node. Running calls continue until they end. */
  void disconnect(ClusterView.Node node) {
    standIn = standIn == node ? null : standIn;
    if (node.channel != null) {
      node.channel.shutdown();
      node.channel = null;
    }
  }

  /** Closes the connection. Running calls continue until they end. */
  private void disconnect() {
    if (channel != null) {
      channel.shutdown();
      channel = null;
    }
  }

  private ManagedChannel channel() {
    checkOpen();
    if (channel == null) {
      channel = connect(servers.get(server));
    }
    return channel;
  }

  private ManagedChannel channel(ClusterView.Node node) {
    checkOpen();
    if (node.channel == null) {
      node.channel =
          connect(
              OkHttpChannelBuilder.forTarget(
                  "dns:///" + node.address, credentials(servers.get(server))));
    }
    return node.channel;
  }

  private void checkOpen() {
    if (isClosed) {
      throw MillraceException.closed();
    }
  }

  private static boolean isSecure(URI url) {
    return "https".equals(url.getScheme());
  }

  /** Connections to nodes have TLS if the given server has it. */
  private ChannelCredentials credentials(URI given) {
    return isSecure(given) ? tls.credentials() : InsecureChannelCredentials.create();
  }

  private ManagedChannel connect(URI url) {
    int port = url.getPort() >= 0 ? url.getPort() : isSecure(url) ? 443 : 80;
    return connect(OkHttpChannelBuilder.forAddress(url.getHost(), port, credentials(url)));
  }

  private ManagedChannel connect(OkHttpChannelBuilder builder) {
    return builder
        .proxyDetector(proxy)
        .executor(loop)
        .socketFactory(new Sockets())
        .flowControlWindow(WINDOW_BYTES)
        .maxInboundMessageSize(REPLY_BYTES_MAX)
        .keepAliveTime(KEEPALIVE_SECONDS, TimeUnit.SECONDS)
        .keepAliveTimeout(KEEPALIVE_TIMEOUT_SECONDS, TimeUnit.SECONDS)
        // This client retries calls itself, because it knows which retries are safe.
        .disableRetry()
        .disableServiceConfigLookUp()
        .build();
  }

  /** Receives the only reply of a call. */
  private record Answer<R>(CompletableFuture<R> answer) implements Stream.Listener<R> {
    @Override
    public void heard(R reply, int bytes) {
      answer.complete(reply);
    }

    @Override
    public void writable() {
      // Nothing to do: the only frame was already sent.
    }

    @Override
    public void ended(MillraceException error) {
      if (!answer.isDone()) {
        answer.completeExceptionally(
            error != null
                ? error
                : new MillraceException(
                    MillraceException.PROTOCOL, "the server gave no answer", Applied.UNKNOWN));
      }
    }
  }
}
