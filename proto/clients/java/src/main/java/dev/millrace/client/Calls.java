package dev.millrace.client;

import io.grpc.MethodDescriptor;
import java.time.Duration;
import java.util.concurrent.CompletableFuture;
import java.util.function.Consumer;
import java.util.function.Function;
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

  /** Calls a method, and ends at the time limit even if an attempt is under way. */
  static <F extends WireWriter.Part, R extends WireWriter.Part> R callUntil(
      Connection connection,
      MethodDescriptor<Wire.Sized<F>, Wire.Sized<R>> method,
      F question,
      long deadline) {
    return repeat(
        () -> connection.call(Route.GIVEN, method, question),
        answer -> Waits.get(answer, Duration.ofNanos(deadline - System.nanoTime())),
        deadline,
        failure -> {});
  }

  /** Calls a method, and chooses a route for each attempt. */
  static <F extends WireWriter.Part, R extends WireWriter.Part> R call(
      Connection connection,
      Supplier<Route> routes,
      MethodDescriptor<Wire.Sized<F>, Wire.Sized<R>> method,
      F question,
      long deadline,
      Consumer<MillraceException> repeating) {
    return repeat(
        () -> connection.call(routes.get(), method, question), Waits::get, deadline, repeating);
  }

  private static <R> R repeat(
      Supplier<CompletableFuture<R>> attempts,
      Function<CompletableFuture<R>, R> waiting,
      long deadline,
      Consumer<MillraceException> repeating) {
    Backoff backoff = new Backoff();
    while (true) {
      CompletableFuture<R> answer = attempts.get();
      try {
        return waiting.apply(answer);
      } catch (MillraceException failure) {
        long delay = backoff.next(failure.retryAfter());
        if (!failure.isTransient() || System.nanoTime() + delay - deadline > 0) {
          throw failure;
        }
        repeating.accept(failure);
        Waits.sleep(delay);
      } finally {
        // After an interrupt or a timeout, the call is withdrawn.
        answer.cancel(false);
      }
    }
  }
}
