package dev.millrace.client;

import io.grpc.Metadata;
import java.io.IOException;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Base64;
import java.util.Map;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.TimeUnit;
import java.util.function.Supplier;
import java.util.regex.Matcher;
import java.util.regex.Pattern;

/** The token that proves who the client is. */
final class Token {
  /** Token file in pods that mount a token for Millrace. */
  private static final Path MOUNTED = Path.of("/var/run/secrets/millrace.dev/token");

  private static final Metadata.Key<String> AUTHORIZATION =
      Metadata.Key.of("authorization", Metadata.ASCII_STRING_MARSHALLER);

  /** Finds the end of a JSON Web Token among its claims, in seconds since 1970. */
  private static final Pattern END = Pattern.compile("\"exp\"\\s*:\\s*([0-9]{1,11}(\\.[0-9]+)?)");

  /**
   * The shortest time after which a stream is replaced because of its token. A token that should
   * have been renewed already is shown until it is refused.
   */
  static long renewalMillisMin = 10_000;

  private final Supplier<String> source;

  /**
   * @param named the token file; null for that of the pod, if it has one
   */
  Token(Path named) {
    source = () -> read(named);
  }

  Token(Supplier<String> current) {
    source =
        () -> {
          try {
            return current.get().strip();
          } catch (RuntimeException failure) {
            throw unreadable("the supplier of the token has failed", failure);
          }
        };
  }

  private static MillraceException unreadable(String text, Exception cause) {
    return new MillraceException("UNAUTHENTICATED", text, Applied.NO, null, Map.of(), cause);
  }

  /**
   * What a call shows. Kubernetes renews the token, so each call reads it again.
   *
   * @throws MillraceException if the file cannot be read
   */
  Metadata metadata() {
    Metadata shown = new Metadata();
    String token = source.get();
    if (!token.isEmpty()) {
      shown.put(AUTHORIZATION, "Bearer " + token);
    }
    return shown;
  }

  private static String read(Path named) {
    Path file = named == null ? MOUNTED : named;
    if (named == null && !Files.exists(file)) {
      return "";
    }
    try {
      return Files.readString(file).strip();
    } catch (IOException failure) {
      throw unreadable("cannot read the token in " + file, failure);
    }
  }

  /**
   * Time after which a stream that is opened now is replaced by one with a newer token: 80 to 95 %
   * of what is left of the token's life, at random, so that clients that started together do not
   * return together. 0 if the token does not end.
   */
  long renewalNanos() {
    long end = endMillis(source.get());
    if (end == 0) {
      return 0;
    }
    long left = (end - System.currentTimeMillis()) * ThreadLocalRandom.current().nextInt(80, 96);
    return TimeUnit.MILLISECONDS.toNanos(Math.max(left / 100, renewalMillisMin));
  }

  /** End of a JSON Web Token, in milliseconds since 1970; 0 for other tokens. */
  static long endMillis(String token) {
    String[] parts = token.split("\\.", -1);
    if (parts.length != 3) {
      return 0;
    }
    try {
      String claims = new String(Base64.getUrlDecoder().decode(parts[1]), StandardCharsets.UTF_8);
      Matcher end = END.matcher(claims);
      return end.find() ? (long) (Double.parseDouble(end.group(1)) * 1_000) : 0;
    } catch (IllegalArgumentException strange) {
      return 0;
    }
  }
}
