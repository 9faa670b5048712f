import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.nio.charset.StandardCharsets;
import java.util.Arrays;
import java.util.List;
import org.apache.kafka.common.utils.internals.Exit;

/**
 * Runs Kafka's tools in one JVM, so that starting and compiling them is not measured.
 *
 * <p>A line of stdin has one or more tools with their arguments, separated by semicolons. They run
 * at the same time, and the line {@code done} follows their output. A failure ends the process.
 */
public class Tools {
  /** Runs until stdin ends. */
  public static void main(String[] arguments) throws IOException, InterruptedException {
    Exit.setExitProcedure(
        (code, message) -> {
          if (code != 0) {
            Runtime.getRuntime().halt(code);
          }
        });
    var lines = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
    for (String line = lines.readLine(); line != null; line = lines.readLine()) {
      List<Thread> threads = Arrays.stream(line.split(";")).map(Tools::thread).toList();
      threads.forEach(Thread::start);
      for (Thread thread : threads) {
        thread.join();
      }
      System.out.println("done");
    }
  }

  private static Thread thread(String command) {
    return new Thread(() -> run(command.split(" ")));
  }

  private static void run(String[] words) {
    try {
      Object arguments = Arrays.copyOfRange(words, 1, words.length);
      Class<?> tool = Class.forName("org.apache.kafka.tools." + words[0]);
      tool.getMethod("main", String[].class).invoke(null, arguments);
    } catch (ReflectiveOperationException failure) {
      failure.printStackTrace();
      Runtime.getRuntime().halt(1);
    }
  }
}
