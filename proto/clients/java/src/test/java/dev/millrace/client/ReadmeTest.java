package dev.millrace.client;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNotNull;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.BufferedReader;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.HashSet;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.condition.EnabledIfEnvironmentVariable;
import org.junit.jupiter.api.io.TempDir;

/** Runs the service in the README against a broker that enforces rights. */
@EnabledIfEnvironmentVariable(named = "MILLRACE_BIN", matches = ".+")
class ReadmeTest {
  private static final String TOPOLOGY =
      """
      apiVersion: millrace.dev/v1alpha1
      kind: Topic
      metadata: {name: orders}
      ---
      apiVersion: millrace.dev/v1alpha1
      kind: Queue
      metadata: {name: billing}
      spec:
        bindings: [{topic: {name: orders}}]
        delivery: {maxDeliveries: 5, backoff: {initial: 10ms, max: 10ms}}
      """;
  private static final String ACCESS =
      """
      certificates: [{authorityFile: ca.crt}]
      rights:
      - {users: ['tls:shop'], verbs: [publish, consume, manage], queues: [default/billing]}
      - {users: ['tls:shop'], verbs: [publish, consume], topics: [default/orders]}
      - {users: ['tls:shop'], verbs: [consume], consumerGroups: [default/audit]}
      """;
  private static final String REQUEST =
      "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes ";
  private static final String AUTHORITY = "-subj /CN=ca -keyout ca.key -out ca.crt";
  private static final String SIGNED =
      "-subj /CN=shop -keyout tls.key -out tls.crt -CA ca.crt -CAkey ca.key "
          + "-addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1";
  private static final Set<String> PRINTED =
      Set.of(
          "cancelled true",
          "charged 5 EUR",
          "giving up on -1 EUR",
          "audited 5 EUR",
          "audited -1 EUR");

  @TempDir private Path folder;

  @Test
  void serviceWorksWithMutualTls() throws Exception {
    for (String arguments : new String[] {AUTHORITY, SIGNED}) {
      ProcessBuilder openssl = new ProcessBuilder((REQUEST + arguments).split(" "));
      assertEquals(0, openssl.directory(folder.toFile()).start().waitFor());
    }
    Broker broker =
        new Broker(
            TOPOLOGY,
            folder,
            "--auth=" + Files.writeString(folder.resolve("access.yaml"), ACCESS),
            "--tls-certificate=" + folder.resolve("tls.crt"),
            "--tls-key=" + folder.resolve("tls.key"));
    try {
      run(broker.url().replace("http:", "https:"));
    } finally {
      broker.kill();
    }
  }

  private void run(String server) throws Exception {
    String readme = Files.readString(Path.of("README.md"));
    String source = readme.split("```java\n", 3)[2].split("```", 2)[0];
    Path program = Files.writeString(folder.resolve("Shop.java"), source);
    String classPath = System.getProperty("java.class.path");
    ProcessBuilder java = new ProcessBuilder("java", "-cp", classPath, program.toString());
    java.environment().put("MILLRACE_SERVER", server);
    java.environment().put("TLS_DIR", folder.toString());
    Process shop = java.redirectError(ProcessBuilder.Redirect.INHERIT).start();
    // An interrupt does not end a read from the pipe, but the end of the process does.
    CompletableFuture.delayedExecutor(2, TimeUnit.MINUTES).execute(shop::destroyForcibly);
    try (BufferedReader output = shop.inputReader()) {
      Set<String> missing = new HashSet<>(PRINTED);
      while (!missing.isEmpty()) {
        String line = output.readLine();
        assertNotNull(line, "not printed: " + missing);
        missing.remove(line);
      }
      shop.destroy();
      assertTrue(shop.waitFor(1, TimeUnit.MINUTES));
    } finally {
      shop.destroyForcibly();
    }
  }
}
