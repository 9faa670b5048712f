package dev.millrace.client;

import java.time.Instant;
import java.util.ArrayList;
import java.util.Collections;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;

/**
 * A header of a message. Its value is a String, a Long, a Double, a Boolean, an {@link Instant}, a
 * {@code byte[]}, or a List or Map of such values. It is null for a header without a value.
 *
 * @param name the name of the header
 * @param value the value that the publisher has set
 */
public record Header(String name, Object value) {
  static Header of(Protocol.Header wire) {
    return new Header(wire.name, value(wire));
  }

  private static Object value(Protocol.Header wire) {
    if (wire.list != null) {
      List<Object> values = new ArrayList<>();
      wire.list.entries.forEach(entry -> values.add(value(entry)));
      return Collections.unmodifiableList(values);
    }
    if (wire.table != null) {
      Map<String, Object> fields = new LinkedHashMap<>();
      wire.table.entries.forEach(entry -> fields.put(entry.name, value(entry)));
      return Collections.unmodifiableMap(fields);
    }
    Object[] values = {
      wire.text, wire.binary, wire.integer, wire.decimal, wire.boolean_, wire.time
    };
    for (Object value : values) {
      if (value != null) {
        return value;
      }
    }
    return null;
  }

  static Protocol.Header toWire(String name, Object value) {
    Protocol.Header wire = new Protocol.Header();
    wire.name = name;
    switch (value) {
      case null -> {}
      case String text -> wire.text = text;
      case byte[] binary -> wire.binary = binary;
      case Double _, Float _ -> wire.decimal = ((Number) value).doubleValue();
      case Long _, Integer _, Short _ -> wire.integer = ((Number) value).longValue();
      case Boolean flag -> wire.boolean_ = flag;
      case Instant time -> wire.time = time;
      case List<?> values -> {
        wire.list = new Protocol.HeaderList();
        values.forEach(inner -> wire.list.entries.add(toWire("", inner)));
      }
      case Map<?, ?> fields -> {
        wire.table = new Protocol.HeaderList();
        fields.forEach((key, inner) -> wire.table.entries.add(toWire(String.valueOf(key), inner)));
      }
      default ->
          throw new IllegalArgumentException(
              "a header cannot have a " + value.getClass().getName());
    }
    return wire;
  }
}
