package dev.millrace.client;

/** Tells a handler that has run to its end from one that only seems to have. */
final class Endings {
  private Endings() {}

  /**
   * Returns why a handler has failed although it has returned; null if it has not.
   *
   * @param wasInterrupted whether it has left the interrupt status set
   * @param isUncommitted whether it has given its message to a commit that has not succeeded
   */
  static Throwable ofReturn(boolean wasInterrupted, boolean isUncommitted) {
    if (isUncommitted) {
      return new IllegalStateException("the handler returned, but its commit has not succeeded");
    }
    return wasInterrupted ? new InterruptedException("the handler returned interrupted") : null;
  }

  /** The text of whatever a handler has thrown. */
  static String describe(Throwable thrown) {
    try {
      return thrown.toString();
    } catch (RuntimeException broken) {
      return thrown.getClass().getName();
    }
  }
}
