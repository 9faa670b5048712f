package dev.millrace.client;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.grpc.Status;
import java.nio.file.Files;
import java.nio.file.Path;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.condition.EnabledIfEnvironmentVariable;
import org.junit.jupiter.api.io.TempDir;

/** Tests certificates, and what a proxy does to a connection. */
@Timeout(60)
class TlsTest {
  private static final String REQUEST =
      "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes ";
  private static final String AUTHORITY = "-subj /CN=ca -keyout ca.key -out ca.pem";
  private static final String SIGNED =
      "-subj /CN=ann -keyout ann.key -out ann.pem -CA ca.pem -CAkey ca.key "
          + "-addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1";
  private static final String ACCESS =
      """
      certificates: [{authorityFile: ca.pem}]
      rights: [{users: ['tls:ann'], verbs: [publish], queues: [default/billing]}]
      """;

  @TempDir private Path folder;

  @Test
  @EnabledIfEnvironmentVariable(named = "MILLRACE_BIN", matches = ".+")
  void clientShowsItsCertificate() throws Exception {
    for (String arguments : new String[] {AUTHORITY, SIGNED}) {
      ProcessBuilder openssl = new ProcessBuilder((REQUEST + arguments).split(" "));
      assertEquals(0, openssl.directory(folder.toFile()).start().waitFor());
    }
    Path access = Files.writeString(folder.resolve("access.yaml"), ACCESS);
    Path certificate = folder.resolve("ann.pem");
    Path key = folder.resolve("ann.key");
    Broker broker =
        new Broker(
            folder, "--auth=" + access, "--tls-certificate=" + certificate, "--tls-key=" + key);
    String url = broker.url().replace("http:", "https:");
    ClientOptions trusting = ClientOptions.defaults().withTlsAuthorities(folder.resolve("ca.pem"));
    try (Client nobody = Client.connect(url, trusting);
        Client ann = Client.connect(url, trusting.withTlsIdentity(certificate, key))) {
      Message message = Message.of("5 EUR");
      MillraceException refused =
          assertThrows(MillraceException.class, () -> nobody.publish("queue/billing", message));
      assertEquals("UNAUTHENTICATED", refused.reason());
      assertEquals(0, ann.publish("queue/billing", message).partition());
    } finally {
      broker.kill();
    }
  }

  @Test
  void streamThatProxyResetsIsOpenedAgain() {
    assertTrue(Wire.exception(Status.INTERNAL.withDescription("Rst Stream"), null).isTransient());
  }
}
