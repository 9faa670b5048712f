package dev.millrace.client;

import java.util.concurrent.TimeUnit;
import java.util.function.BooleanSupplier;

/**
 * Tells a call when its server is frozen or cut off, long before the keepalive would. All methods
 * run on the client's loop.
 */
final class Watchdog {
  /** A server is probed after two ticks in which it owes a reply and sends none. */
  static final long TICK_NANOS = TimeUnit.MILLISECONDS.toNanos(250);

  private final Probes probes;
  private final Server server;
  private final BooleanSupplier isWaiting;
  private final Runnable silent;
  private final Loop.Alarm ticking;
  private boolean isAsked;
  private boolean isProbing;
  private boolean isStopped;

  /** Number of ticks since the last reply. */
  private int ticks;

  /**
   * @param isWaiting whether the call needs a reply although the server has answered a probe
   */
  Watchdog(Connection connection, Stream<?, ?> stream, BooleanSupplier isWaiting, Runnable silent) {
    probes = connection.probes;
    server = stream.server();
    this.isWaiting = isWaiting;
    this.silent = silent;
    ticking = connection.loop().alarm(this::tick);
    expect();
  }

  /** Notes that the client has sent something. */
  void expect() {
    isAsked = true;
    if (!ticking.isSet() && !isProbing && !isStopped) {
      ticks = 0;
      ticking.after(TICK_NANOS);
    }
  }

  void heard() {
    isAsked = false;
    ticks = 0;
  }

  void stop() {
    isStopped = true;
    ticking.cancel();
  }

  private void tick() {
    if (!isAsked && !isWaiting.getAsBoolean()) {
      return;
    }
    if (++ticks < 2) {
      ticking.after(TICK_NANOS);
      return;
    }
    isAsked = false;
    isProbing = true;
    probes.isSilent(server).thenAccept(this::probed);
  }

  private void probed(boolean isSilent) {
    isProbing = false;
    if (isStopped) {
      return;
    }
    // A reply during the probe counts more than the probe.
    if (isSilent && ticks > 0) {
      stop();
      silent.run();
    } else {
      ticks = 0;
      ticking.after(TICK_NANOS);
    }
  }
}
