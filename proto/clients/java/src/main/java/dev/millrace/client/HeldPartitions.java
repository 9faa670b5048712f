package dev.millrace.client;

import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;

/** The partitions of a member of a group, with their messages. They outlive the streams. */
final class HeldPartitions {
  private final Map<Integer, Partition> all = new HashMap<>();
  private final ArrayDeque<Partition> turns = new ArrayDeque<>();
  private final Set<Partition> revoked = new HashSet<>();
  private final Set<Partition> uncommitted = new HashSet<>();

  /** A partition that the member owns. */
  static final class Partition {
    final int number;
    final ArrayDeque<Event> waiting = new ArrayDeque<>();

    /** The message that was given to the handler, and has not succeeded; or null. */
    Event begun;

    int failures;
    boolean isRunning;
    boolean isPaused;
    final int epoch;

    /** One past the last handled message. */
    private long done;

    private boolean isQueued;
    private boolean isRevoked;

    private Partition(Protocol.Assigned assigned) {
      number = assigned.partition;
      epoch = assigned.epoch;
      done = assigned.start;
    }

    /** One past the last message that was begun. */
    private long next() {
      return begun == null ? done : begun.offset() + 1;
    }
  }

  void assign(Protocol.Assigned assigned) {
    all.putIfAbsent(assigned.partition, new Partition(assigned));
  }

  void add(Protocol.StreamMessage stored) {
    Partition partition = all.get(stored.partition);
    if (partition != null && !partition.isRevoked) {
      partition.waiting.add(new Event(stored));
      queue(partition);
    }
  }

  void revoke(int number) {
    Partition partition = all.get(number);
    if (partition != null) {
      partition.isRevoked = true;
      partition.waiting.clear();
      revoked.add(partition);
    }
  }

  /** Gives a partition a turn, unless it has one or is busy. */
  void queue(Partition partition) {
    if (!partition.isQueued && !partition.isRunning && !partition.isPaused) {
      partition.isQueued = true;
      turns.add(partition);
    }
  }

  /** Returns the next partition with a message for the handler, or null. It counts as running. */
  Partition begin() {
    while (!turns.isEmpty()) {
      Partition partition = turns.remove();
      partition.isQueued = false;
      if (partition.begun == null) {
        partition.begun = partition.waiting.poll();
      }
      if (partition.begun != null && !partition.isRevoked) {
        partition.isRunning = true;
        return partition;
      }
    }
    return null;
  }

  void succeed(Partition partition) {
    partition.done = partition.next();
    partition.begun = null;
    partition.failures = 0;
    uncommitted.add(partition);
    queue(partition);
  }

  /** Drops the messages that were not begun, and returns where the next stream continues. */
  List<Protocol.HeldPartition> dropWaiting() {
    List<Protocol.HeldPartition> places = new ArrayList<>();
    for (Partition partition : all.values()) {
      partition.waiting.clear();
      // The last stream may have lost a commit.
      uncommitted.add(partition);
      Protocol.HeldPartition place = new Protocol.HeldPartition();
      place.partition = partition.number;
      place.epoch = partition.epoch;
      place.next = partition.next();
      places.add(place);
    }
    return places;
  }

  /** Forgets the revoked partitions without a running handler, and returns a frame for each. */
  List<Protocol.SubscribeFrame> release() {
    List<Protocol.SubscribeFrame> frames = new ArrayList<>();
    for (Partition partition : List.copyOf(revoked)) {
      if (!partition.isRunning) {
        all.remove(partition.number);
        revoked.remove(partition);
        uncommitted.remove(partition);
        Protocol.SubscribeFrame frame = new Protocol.SubscribeFrame();
        frame.released = new Protocol.Released();
        frame.released.partition = partition.number;
        frame.released.offset = partition.done;
        frames.add(frame);
      }
    }
    return frames;
  }

  /** Returns the cursors that have moved since the last call. */
  Protocol.Commit commit() {
    Protocol.Commit commit = new Protocol.Commit();
    for (Partition partition : uncommitted) {
      Protocol.PartitionCursor cursor = new Protocol.PartitionCursor();
      cursor.partition = partition.number;
      cursor.offset = partition.done;
      commit.cursors.add(cursor);
    }
    uncommitted.clear();
    return commit;
  }
}
