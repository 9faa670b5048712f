package dev.millrace.client;

import java.util.ArrayList;
import java.util.List;

/** Adds the namespace to short addresses. */
final class Address {
  private Address() {}

  /**
   * Returns the complete address: {@code queue/billing} becomes {@code queue/NAMESPACE/billing}.
   * {@code queue/billing/dead} is the dead-letter queue of {@code billing}, not a queue {@code
   * dead} in a namespace {@code billing}.
   */
  static String complete(String address, String namespace, String... kinds) {
    List<String> names = new ArrayList<>(List.of(address.split("/", -1)));
    String kind = names.remove(0);
    boolean isDead = kind.equals("queue") && names.size() > 1 && names.getLast().equals("dead");
    if (isDead) {
      names.removeLast();
    }
    if (names.size() == 1) {
      names.add(0, namespace);
    }
    if (!List.of(kinds).contains(kind) || names.size() != 2 || names.contains("")) {
      String forms = String.join("/NAME or ", kinds) + "/NAME";
      throw new IllegalArgumentException(
          "\""
              + address
              + "\" is not an address: write "
              + forms
              + ", or name the namespace in between");
    }
    return kind + "/" + String.join("/", names) + (isDead ? "/dead" : "");
  }
}
