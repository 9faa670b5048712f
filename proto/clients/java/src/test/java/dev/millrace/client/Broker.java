package dev.millrace.client;

import com.google.gson.JsonParser;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;

/** Runs a broker process on a free port, for one test. */
final class Broker {
  private static final String TOPOLOGY =
      """
      apiVersion: millrace.dev/v1alpha1
      kind: Queue
      metadata: {name: billing}
      spec: {delivery: {ackDeadline: 2s, maxDeliveries: 3, backoff: {initial: 10ms, max: 10ms}}}
      ---
      apiVersion: millrace.dev/v1alpha1
      kind: Queue
      metadata: {name: patient}
      spec: {delivery: {ackDeadline: 10m}}
      ---
      apiVersion: millrace.dev/v1alpha1
      kind: Queue
      metadata: {name: invoices}
      spec: {limits: {maxMessages: 1}}
      ---
      apiVersion: millrace.dev/v1alpha1
      kind: Topic
      metadata: {name: orders}
      spec: {partitions: 3}
      """;

  private final Process process;
  private final String address;

  Broker(Path folder, String... options) throws IOException, InterruptedException {
    this(TOPOLOGY, folder, options);
  }

  Broker(String topology, Path folder, String... options) throws IOException, InterruptedException {
    Files.writeString(folder.resolve("topology.yaml"), topology);
    Path ready = folder.resolve("ready.json");
    Path log = folder.resolve("log");
    ProcessBuilder serve =
        new ProcessBuilder(
            System.getenv("MILLRACE_BIN"),
            "serve",
            "--data-dir=" + folder.resolve("data"),
            "--topology=" + folder.resolve("topology.yaml"),
            "--listen=127.0.0.1:0",
            "--control-listen=127.0.0.1:0",
            "--metrics-listen=127.0.0.1:0",
            "--journal-file-size=8Mi",
            "--ready-file=" + ready);
    serve.command().addAll(List.of(options));
    process = serve.redirectErrorStream(true).redirectOutput(log.toFile()).start();
    while (!Files.exists(ready)) {
      if (!process.isAlive()) {
        throw new IOException("the broker has ended: " + Files.readString(log));
      }
      Thread.sleep(10);
    }
    String addresses = Files.readString(ready);
    address = JsonParser.parseString(addresses).getAsJsonObject().get("clients").getAsString();
  }

  String url() {
    return "http://" + address;
  }

  void freeze() throws IOException, InterruptedException {
    new ProcessBuilder("sh", "-c", "kill -STOP " + process.pid()).start().waitFor();
  }

  void kill() throws InterruptedException {
    process.destroyForcibly().waitFor();
  }
}
