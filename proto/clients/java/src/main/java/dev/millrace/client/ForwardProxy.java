package dev.millrace.client;

import io.grpc.HttpConnectProxiedSocketAddress;
import io.grpc.ProxiedSocketAddress;
import io.grpc.ProxyDetector;
import java.io.IOException;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.net.SocketAddress;
import java.util.Set;
import java.util.regex.Matcher;
import java.util.regex.Pattern;

/** The forward proxy that {@code MILLRACE_PROXY} names. */
record ForwardProxy(String host, int port) implements ProxyDetector {
  private static final Pattern URL =
      Pattern.compile("http://([\\w.-]+|\\[[\\da-fA-F:.]+\\]):(\\d{1,5})/?");
  private static final Set<String> LOCAL = Set.of("localhost", "127.0.0.1", "[::1]", "::1");
  private static final int PORT_MAX = 65_535;

  /**
   * Returns null, which stands for the proxy of the system properties, if neither {@code
   * MILLRACE_PROXY} nor {@code MILLRACE_IGNORE_PROXY} is set.
   *
   * @throws IllegalArgumentException if the variable is malformed
   */
  static ProxyDetector ofEnvironment() {
    if (!Client.environment("MILLRACE_IGNORE_PROXY", "").isEmpty()) {
      return server -> null;
    }
    String named = Client.environment("MILLRACE_PROXY", "");
    if (named.isEmpty()) {
      return null;
    }
    Matcher url = URL.matcher(named);
    if (!url.matches() || Integer.parseInt(url.group(2)) > PORT_MAX) {
      // The value may have a password.
      throw new IllegalArgumentException("MILLRACE_PROXY: write http://HOST:PORT, without a login");
    }
    return new ForwardProxy(url.group(1), Integer.parseInt(url.group(2)));
  }

  @Override
  public ProxiedSocketAddress proxyFor(SocketAddress server) throws IOException {
    if (!(server instanceof InetSocketAddress target) || LOCAL.contains(target.getHostString())) {
      return null;
    }
    return HttpConnectProxiedSocketAddress.newBuilder()
        .setTargetAddress(target)
        .setProxyAddress(new InetSocketAddress(InetAddress.getByName(host), port))
        .build();
  }
}
