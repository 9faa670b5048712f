package dev.millrace.client;

import java.nio.file.Path;
import java.time.Duration;
import java.util.function.Consumer;
import java.util.function.Supplier;

/** Settings of a {@link Client} that few programs need. Each method returns a new object. */
public final class ClientOptions {
  private static final Duration TIMEOUT = Duration.ofSeconds(60);

  final String namespace;
  final Duration timeout;
  final TlsFiles tls;

  final Token token;

  final boolean isDirect;

  /** Null without tracing. */
  final Tracing tracing;

  /** Null if the program has none. */
  final Consumer<Boolean> listener;

  private ClientOptions(
      String namespace,
      Duration timeout,
      TlsFiles tls,
      Token token,
      boolean isDirect,
      Tracing tracing,
      Consumer<Boolean> listener) {
    this.namespace = namespace;
    this.timeout = timeout;
    this.tls = tls;
    this.token = token;
    this.isDirect = isDirect;
    this.tracing = tracing;
    this.listener = listener;
  }

  /** The default settings. */
  public static ClientOptions defaults() {
    String namespace = Client.environment("MILLRACE_NAMESPACE", "default");
    String token = Client.environment("MILLRACE_TOKEN_FILE", "");
    Path file = token.isEmpty() ? null : Path.of(token);
    return new ClientOptions(namespace, TIMEOUT, TlsFiles.NONE, new Token(file), true, null, null);
  }

  /**
   * Namespace for addresses without one: {@code queue/billing} becomes {@code
   * queue/NAMESPACE/billing}. The default is {@code MILLRACE_NAMESPACE}, or {@code default}.
   */
  public ClientOptions withNamespace(String name) {
    return new ClientOptions(name, timeout, tls, token, isDirect, tracing, listener);
  }

  /**
   * Time for which a publish or call is retried while no broker accepts it. The default is 60
   * seconds.
   */
  public ClientOptions withTimeout(Duration time) {
    return new ClientOptions(namespace, time, tls, token, isDirect, tracing, listener);
  }

  /**
   * PEM file with the trusted certificate authorities for {@code https://} servers. It is read for
   * each connection. The default are the authorities of Java.
   */
  public ClientOptions withTlsAuthorities(Path file) {
    TlsFiles files = new TlsFiles(file, tls.certificate(), tls.key());
    return new ClientOptions(namespace, timeout, files, token, isDirect, tracing, listener);
  }

  /**
   * PEM files with a certificate and its key, by which the client proves who it is to {@code
   * https://} servers. They are read for each connection. The key has to be in PKCS #8, which
   * begins with {@code BEGIN PRIVATE KEY}.
   */
  public ClientOptions withTlsIdentity(Path certificate, Path key) {
    TlsFiles files = new TlsFiles(tls.authorities(), certificate, key);
    return new ClientOptions(namespace, timeout, files, token, isDirect, tracing, listener);
  }

  /**
   * File with the token that proves who the client is. It is read again before the token ends. The
   * default is {@code MILLRACE_TOKEN_FILE}, or the file that the pod mounts.
   */
  public ClientOptions withTokenFile(Path file) {
    return new ClientOptions(namespace, timeout, tls, new Token(file), isDirect, tracing, listener);
  }

  /**
   * Takes the token from a supplier instead of a file. It is asked for each call to a broker, on
   * the thread that extends leases, and must not block.
   */
  public ClientOptions withToken(Supplier<String> current) {
    return new ClientOptions(
        namespace, timeout, tls, new Token(current), isDirect, tracing, listener);
  }

  /**
   * Sends everything to the given server, which forwards it. By default, the client connects to the
   * leader of each queue and topic, and uses the given server only if it cannot reach the leader.
   */
  public ClientOptions withoutDirect() {
    return new ClientOptions(namespace, timeout, tls, token, false, tracing, listener);
  }

  /**
   * Makes each publish and each call of a handler a span: {@code withTracing(new
   * OpenTelemetryTracing(tracer))}. A message without a {@code traceparent} gets that of its
   * publish.
   */
  public ClientOptions withTracing(Tracing spans) {
    return new ClientOptions(namespace, timeout, tls, token, isDirect, spans, listener);
  }

  /**
   * Calls a listener with true when a broker answers, and with false when calls fail and no broker
   * answers. It is called only for changes, on the thread that extends leases, and must not block.
   */
  public ClientOptions withConnectionListener(Consumer<Boolean> changed) {
    return new ClientOptions(namespace, timeout, tls, token, isDirect, tracing, changed);
  }
}
