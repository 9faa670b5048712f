import java.util.Objects;
import java.util.UUID;

/** What the programs of this folder share. They print their results as run.py reads them. */
final class Cases {
  static final long LIMIT_MILLIS = 120_000;

  interface Case {
    void run() throws Exception;
  }

  static void run(String name, Case body) {
    try {
      body.run();
      System.out.println("ok " + name);
    } catch (Exception | AssertionError error) {
      error.printStackTrace(System.out);
      System.out.println("FAILED " + name);
    }
  }

  static void done() {
    System.out.println("done");
    System.exit(0);
  }

  static void same(Object found, Object expected) {
    if (!Objects.equals(found, expected)) {
      throw new AssertionError("found " + found + ", expected " + expected);
    }
  }

  static String name() {
    return "case-" + UUID.randomUUID();
  }
}
