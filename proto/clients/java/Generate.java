import java.io.IOException;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collections;
import java.util.Comparator;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.TreeSet;
import javax.lang.model.SourceVersion;

/**
 * Writes Protocol.java: classes for the messages of the protocol, with methods that read and write
 * them. Run by {@code cargo xtask generate}. Needs only a JDK.
 *
 * <p>Usage: {@code java Generate.java DESCRIPTORS FOLDER}
 */
public final class Generate {
  /**
   * Messages that the client sends or receives. Other messages are generated if these contain them.
   */
  private static final List<String> ROOTS =
      List.of(
          "PublishFrame",
          "PublishReply",
          "ConsumeFrame",
          "ConsumeReply",
          "SubscribeFrame",
          "SubscribeReply",
          "ReadRequest",
          "ReadResponse",
          "LocateRequest",
          "LocateResponse",
          "RoutingRequest",
          "RoutingState",
          "PublishRequest",
          "PublishResponse",
          "OpenAnswersRequest",
          "AnswersReply",
          "CancelRequest",
          "CancelResponse",
          "CommitRequest",
          "CommitResponse");

  /**
   * Fields with bytes that serve as names. They become strings with one character for each byte,
   * which are easy to compare and to look up.
   */
  private static final List<String> NAMES = List.of("tag", "tags", "held", "begun", "session");

  /** Messages for which a class of Java is used. */
  private static final Map<String, Scalar> OWN_CLASSES =
      Map.of(
          ".google.protobuf.Duration", new Scalar("Duration", "Duration", "duration", 2, "null"),
          ".google.protobuf.Timestamp", new Scalar("Instant", "Instant", "instant", 2, "null"));

  private static final int MESSAGE = 11;
  private static final int BYTES = 12;

  /** Types of the protocol in Java, by their number in a descriptor. */
  private static final Map<Integer, Scalar> SCALARS =
      Map.ofEntries(
          Map.entry(1, new Scalar("double", "Double", "decimal", 1, "0")),
          Map.entry(3, new Scalar("long", "Long", "number", 0, "0")),
          Map.entry(4, new Scalar("long", "Long", "number", 0, "0")),
          Map.entry(5, new Scalar("int", "Integer", "integer", 0, "0")),
          Map.entry(7, new Scalar("int", "Integer", "fixed32", 5, "0")),
          Map.entry(8, new Scalar("boolean", "Boolean", "bool", 0, "false")),
          Map.entry(9, new Scalar("String", "String", "string", 2, "\"\"")),
          Map.entry(BYTES, new Scalar("byte[]", "byte[]", "blob", 2, "WireReader.NO_BYTES")),
          Map.entry(13, new Scalar("int", "Integer", "integer", 0, "0")),
          Map.entry(14, new Scalar("int", "Integer", "integer", 0, "0")),
          Map.entry(17, new Scalar("long", "Long", "zigzag", 0, "0")),
          Map.entry(18, new Scalar("long", "Long", "zigzag", 0, "0")));

  private static final Scalar NAME = new Scalar("String", "String", "name", 2, "\"\"");

  private final Map<String, Type> messages = new HashMap<>();
  private final Map<String, Type> enums = new HashMap<>();
  private final TreeSet<String> wanted = new TreeSet<>();

  /**
   * A type in Java, with its class, the method that reads and writes it, its wire type and its
   * default.
   */
  private record Scalar(String type, String boxed, String method, int wire, String otherwise) {}

  /** A message or enum, with its encoded fields or values. */
  private record Type(String name, List<byte[]> parts) {}

  /** The properties of a field that the generated code depends on. */
  private record Field(
      String name,
      int number,
      Scalar scalar,
      boolean isMessage,
      boolean isList,
      boolean isOptional) {
    int tag() {
      return number << 3 | scalar.wire;
    }
  }

  public static void main(String[] arguments) throws IOException {
    Generate generate = new Generate();
    for (byte[] file : new Parts(Files.readAllBytes(Path.of(arguments[0]))).blobs(1)) {
      Parts parts = new Parts(file);
      generate.declare("." + parts.text(2), "", parts.blobs(4), parts.blobs(5));
    }
    for (String root : ROOTS) {
      generate.want(".millrace.v1." + root);
    }
    Files.writeString(Path.of(arguments[1], "Protocol.java"), generate.source());
  }

  private void declare(String scope, String prefix, List<byte[]> nested, List<byte[]> nestedEnums) {
    for (byte[] message : nested) {
      Parts parts = new Parts(message);
      String path = scope + "." + parts.text(1);
      String name = prefix + parts.text(1);
      messages.put(path, new Type(name, parts.blobs(2)));
      declare(path, name, parts.blobs(3), parts.blobs(4));
    }
    for (byte[] declared : nestedEnums) {
      Parts parts = new Parts(declared);
      enums.put(scope + "." + parts.text(1), new Type(prefix + parts.text(1), parts.blobs(2)));
    }
  }

  private void want(String path) {
    if (OWN_CLASSES.containsKey(path) || !wanted.add(path) || !messages.containsKey(path)) {
      return;
    }
    for (byte[] field : messages.get(path).parts) {
      String type = new Parts(field).text(6);
      if (!type.isEmpty()) {
        want(type);
      }
    }
  }

  private Field describe(byte[] descriptor) {
    Parts field = new Parts(descriptor);
    StringBuilder name = new StringBuilder();
    for (String word : field.text(1).split("_", -1)) {
      boolean isFirst = name.isEmpty();
      name.append(isFirst ? word : word.substring(0, 1).toUpperCase() + word.substring(1));
    }
    int type = field.number(5);
    String typeName = field.text(6);
    boolean isMessage = type == MESSAGE && !OWN_CLASSES.containsKey(typeName);
    Scalar scalar = SCALARS.get(type);
    if (isMessage) {
      String own = messages.get(typeName).name;
      scalar = new Scalar(own, own, "", 2, "null");
    } else if (type == MESSAGE) {
      scalar = OWN_CLASSES.get(typeName);
    } else if (type == BYTES && NAMES.contains(name.toString())) {
      scalar = NAME;
    }
    if (SourceVersion.isKeyword(name)) {
      name.append('_');
    }
    boolean isList = field.number(4) == 3;
    // Whether the field is in a oneof. This also applies to `optional` fields.
    boolean isOptional = type == MESSAGE || field.has(9);
    return new Field(name.toString(), field.number(3), scalar, isMessage, isList, isOptional);
  }

  private String source() {
    StringBuilder source =
        new StringBuilder(
            """
            // Generated by `cargo xtask generate` from the protocol's descriptors; do not edit.
            package dev.millrace.client;

            import java.time.Duration;
            import java.time.Instant;
            import java.util.ArrayList;
            import java.util.List;

            /** The messages of the protocol. What is missing in one is null, empty or 0. */
            @SuppressWarnings("JavaLangClash")
            final class Protocol {
              private Protocol() {}
            """);
    for (String path : wanted) {
      if (enums.containsKey(path)) {
        writeEnum(source, enums.get(path));
      } else {
        writeMessage(source, messages.get(path));
      }
    }
    return source.append("}\n").toString();
  }

  private static void writeEnum(StringBuilder to, Type type) {
    to.append("\n  static final class %s {\n    private %1$s() {}\n\n".formatted(type.name));
    for (byte[] value : type.parts) {
      Parts parts = new Parts(value);
      to.append("    static final int %s = %d;\n".formatted(parts.text(1), parts.number(2)));
    }
    to.append("  }\n");
  }

  private void writeMessage(StringBuilder to, Type type) {
    List<Field> fields = new ArrayList<>(type.parts.stream().map(this::describe).toList());
    fields.sort(Comparator.comparing(Field::number));
    to.append("\n  static final class %s implements WireWriter.Part {\n".formatted(type.name));
    for (Field field : fields) {
      to.append("    ").append(declaration(field)).append(";\n");
    }
    to.append(
        """

            static %s read(WireReader from, int end) {
              %1$s made = new %1$s();
              while (from.at() < end) {
                int tag = from.integer();
                switch (tag) {
        """
            .formatted(type.name));
    fields.forEach(field -> writeCase(to, field));
    to.append(
        """
                  default -> from.skip(tag);
                }
              }
              from.check(end);
              return made;
            }

            @Override
        """);
    // Fields are written from the last to the first, so that a length is known when it is written.
    Collections.reverse(fields);
    to.append("    public void write(WireWriter to) {").append(fields.isEmpty() ? "" : "\n");
    fields.forEach(field -> writeField(to, field));
    to.append(fields.isEmpty() ? "}\n  }\n" : "    }\n  }\n");
  }

  private static String declaration(Field field) {
    Scalar scalar = field.scalar;
    if (field.isList) {
      return "final List<%s> %s = new ArrayList<>()".formatted(scalar.boxed, field.name);
    }
    if (field.isOptional) {
      return scalar.boxed + " " + field.name;
    }
    boolean isZero = scalar.otherwise.equals("0") || scalar.otherwise.equals("false");
    return scalar.type + " " + field.name + (isZero ? "" : " = " + scalar.otherwise);
  }

  private static void writeCase(StringBuilder to, Field field) {
    Scalar scalar = field.scalar;
    String value =
        field.isMessage ? scalar.type + ".read(from, from.end())" : "from." + scalar.method + "()";
    String store = (field.isList ? "made.%s.add(%s)" : "made.%s = %s").formatted(field.name, value);
    to.append("          case %d -> %s;\n".formatted(field.tag(), store));
    if (field.isList && scalar.wire != 2) {
      // Repeated numbers may be packed: a length, followed by all numbers.
      to.append(
          """
                    case %d -> {
                      for (int last = from.end(); from.at() < last; ) {
                        %s;
                      }
                    }
          """
              .formatted(field.number << 3 | 2, store));
    }
  }

  private static void writeField(StringBuilder to, Field field) {
    Scalar scalar = field.scalar;
    String method = field.isMessage ? "message" : scalar.method;
    if (field.isList) {
      to.append(
          """
                for (int place = %s.size() - 1; place >= 0; place--) {
                  to.%s(%d, %1$s.get(place));
                }
          """
              .formatted(field.name, method, field.tag()));
      return;
    }
    String isSet =
        switch (field.isOptional ? "" : scalar.type) {
          case "" -> field.name + " != null";
          case "boolean" -> field.name;
          case "String" -> "!" + field.name + ".isEmpty()";
          case "byte[]" -> field.name + ".length > 0";
          default -> field.name + " != 0";
        };
    to.append(
        """
              if (%s) {
                to.%s(%d, %s);
              }
        """
            .formatted(isSet, method, field.tag(), field.name));
  }

  /** A decoded message, with the values of its fields by number. */
  private static final class Parts {
    private final Map<Integer, List<byte[]>> blobs = new HashMap<>();
    private final Map<Integer, Integer> numbers = new HashMap<>();
    private final byte[] bytes;
    private int at;

    Parts(byte[] bytes) {
      this.bytes = bytes;
      while (at < bytes.length) {
        int tag = varint();
        int value = varint();
        if ((tag & 7) == 2) {
          at += value;
          byte[] blob = Arrays.copyOfRange(bytes, at - value, at);
          blobs.computeIfAbsent(tag >>> 3, key -> new ArrayList<>()).add(blob);
        } else if ((tag & 7) == 0) {
          numbers.put(tag >>> 3, value);
        } else {
          throw new IllegalArgumentException("a descriptor has a field of type " + (tag & 7));
        }
      }
    }

    private int varint() {
      long value = 0;
      for (int shift = 0; ; shift += 7) {
        byte next = bytes[at++];
        value |= (long) (next & 127) << shift;
        if (next >= 0) {
          return (int) value;
        }
      }
    }

    List<byte[]> blobs(int field) {
      return blobs.getOrDefault(field, List.of());
    }

    String text(int field) {
      List<byte[]> found = blobs(field);
      return found.isEmpty() ? "" : new String(found.getFirst(), StandardCharsets.UTF_8);
    }

    int number(int field) {
      return numbers.getOrDefault(field, 0);
    }

    boolean has(int field) {
      return numbers.containsKey(field);
    }
  }
}
