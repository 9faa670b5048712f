package dev.millrace.client;

import java.lang.ref.ReferenceQueue;
import java.lang.ref.WeakReference;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;

/**
 * Remembers the queue of each receipt with an offset, for as long as the program keeps the receipt.
 * Equal receipts can come from different queues, so they are told apart by identity.
 */
final class ReceiptOrigins {
  private static final Map<Key, String> QUEUES = new ConcurrentHashMap<>();
  private static final ReferenceQueue<Receipt> COLLECTED = new ReferenceQueue<>();

  private ReceiptOrigins() {}

  static void note(Receipt receipt, String address) {
    for (Object gone = COLLECTED.poll(); gone != null; gone = COLLECTED.poll()) {
      QUEUES.remove(gone);
    }
    if (receipt.offset().isPresent() && address.startsWith("queue/")) {
      QUEUES.put(new Key(receipt), address);
    }
  }

  static boolean isOf(Receipt receipt, String queue) {
    return queue.equals(QUEUES.get(new Key(receipt)));
  }

  private static final class Key extends WeakReference<Receipt> {
    private final int hash;

    Key(Receipt receipt) {
      super(receipt, COLLECTED);
      hash = System.identityHashCode(receipt);
    }

    @Override
    public boolean equals(Object other) {
      Receipt own = get();
      return this == other || (own != null && other instanceof Key key && key.refersTo(own));
    }

    @Override
    public int hashCode() {
      return hash;
    }
  }
}
