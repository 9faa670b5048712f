package dev.millrace.client;

import io.grpc.MethodDescriptor;
import java.util.function.Consumer;
import java.util.function.Supplier;

/** Calls methods of brokers and waits for the replies. */
final class Calls {
  private Calls() {}

  /**
   * Calls a method and returns the reply. After transient errors, retries with the next server
   * until the time limit.
   */
  static <F extends WireWriter.Part, R extends WireWriter.Part> R call(
      Connection connection,
      MethodDescriptor<Wire.Sized<F>, Wire.Sized<R>> method,
      F question,
      long deadline) {
    return call(connection, method, question, deadline, failure -> {});
  }

  /** Calls a method, and passes each error after which it retries to {@code repeating}. */
  static <F extends WireWriter.Part, R extends WireWriter.Part> R call(
      Connection connection,
      MethodDescriptor<Wire.Sized<F>, Wire.Sized<R>> method,
      F question,
      long deadline,
      Consumer<MillraceException> repeating) {
    return call(connection, () -> Route.GIVEN, method, question, deadline, repeating);
  }

  /** Calls a method, and chooses a route for each attempt. */
  static <F extends WireWriter.Part, R extends WireWriter.Part> R call(
      Connection connection,
      Supplier<Route> routes,
      MethodDescriptor<Wire.Sized<F>, Wire.Sized<R>> method,
      F question,
      long deadline,
      Consumer<MillraceException> repeating) {
    Backoff backoff = new Backoff();
    while (true) {
      Route route = routes.get();
      try {
        return Waits.get(connection.ask(route, method, question));
      } catch (MillraceException failure) {
        long delay = backoff.next(failure.retryAfter());
        if (!failure.isTransient() || System.nanoTime() + delay - deadline > 0) {
          throw failure;
        }
        repeating.accept(failure);
        connection.loop().execute(() -> connection.failed(route, null, failure));
        Waits.sleep(delay);
      }
    }
  }
}
