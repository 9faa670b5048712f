package dev.millrace.client;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;

import io.grpc.InsecureServerCredentials;
import io.grpc.ServerServiceDefinition;
import java.util.List;
import java.util.concurrent.CopyOnWriteArrayList;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;

/** Tests the repeats of a cancel with a fake broker. */
@Timeout(60)
class CancellationTest {
  @Test
  void cancelWhoseReplyIsLostDoesNotClaimThatItCameTooLate() throws Exception {
    List<FakeBroker.Call<Protocol.CancelRequest, Protocol.CancelResponse>> calls =
        new CopyOnWriteArrayList<>();
    FakeBroker.Answers<Protocol.CancelRequest, Protocol.CancelResponse> answers =
        (request, call) -> {
          if (calls.size() == 1) {
            call.fail();
            return;
          }
          Protocol.CancelResponse response = new Protocol.CancelResponse();
          response.missed.addAll(request.offsets);
          call.send(response);
          call.end();
        };
    var handler = new FakeBroker.Handler<>(calls, answers);
    handler.isLasting = true;
    ServerServiceDefinition queues =
        ServerServiceDefinition.builder("millrace.v1.Queues")
            .addMethod(Cancellation.CANCEL, handler)
            .build();
    try (FakeBroker broker =
            new FakeBroker(
                null, null, InsecureServerCredentials.create(), "http", List.of(queues));
        Client client = Client.connect(broker.url())) {
      MillraceException failure =
          assertThrows(MillraceException.class, () -> client.cancel("queue/billing", 7));
      assertEquals(Applied.UNKNOWN, failure.applied());
      assertEquals(2, calls.size());
    }
  }
}
