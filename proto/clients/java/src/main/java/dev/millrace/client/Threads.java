package dev.millrace.client;

import java.util.concurrent.ThreadFactory;

/** Creates the threads of workers. */
final class Threads {
  private Threads() {}

  /** Creates threads that do not keep the program running. */
  static ThreadFactory daemons(String name) {
    return Thread.ofPlatform().daemon().name(name + "-", 0).factory();
  }

  /** Creates virtual threads, which never keep the program running. */
  static ThreadFactory virtual(String name) {
    return Thread.ofVirtual().name(name + "-", 0).factory();
  }
}
