package dev.millrace.client;

import io.grpc.ChannelCredentials;
import io.grpc.TlsChannelCredentials;
import java.io.IOException;
import java.nio.file.Path;
import java.util.Map;

/**
 * The PEM files of a client. They are read for each connection, because they may be renewed.
 *
 * @param authorities null for those of Java
 * @param certificate null, as is the key, if the client shows none
 */
record TlsFiles(Path authorities, Path certificate, Path key) {
  static final TlsFiles NONE = new TlsFiles(null, null, null);

  ChannelCredentials credentials() {
    TlsChannelCredentials.Builder credentials = TlsChannelCredentials.newBuilder();
    try {
      if (authorities != null) {
        credentials.trustManager(authorities.toFile());
      }
    } catch (IOException failure) {
      throw unreadable("the authorities in " + authorities, failure);
    }
    try {
      if (certificate != null) {
        credentials.keyManager(certificate.toFile(), key.toFile());
      }
    } catch (IOException failure) {
      throw unreadable("the certificate in " + certificate + " or its key in " + key, failure);
    }
    return credentials.build();
  }

  private static MillraceException unreadable(String what, IOException cause) {
    return new MillraceException("TLS", "cannot read " + what, Applied.NO, null, Map.of(), cause);
  }
}
