import java.net.URI;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import software.amazon.awssdk.auth.credentials.AwsBasicCredentials;
import software.amazon.awssdk.auth.credentials.StaticCredentialsProvider;
import software.amazon.awssdk.core.SdkBytes;
import software.amazon.awssdk.regions.Region;
import software.amazon.awssdk.services.sns.SnsClient;
import software.amazon.awssdk.services.sns.model.NotFoundException;
import software.amazon.awssdk.services.sns.model.PublishBatchRequestEntry;
import software.amazon.awssdk.services.sqs.SqsClient;
import software.amazon.awssdk.services.sqs.model.MessageAttributeValue;
import software.amazon.awssdk.services.sqs.model.QueueDoesNotExistException;
import software.amazon.awssdk.services.sqs.model.ReceiptHandleIsInvalidException;
import software.amazon.awssdk.services.sqs.model.SendMessageBatchRequestEntry;

/** What a service does with the AWS SDK for Java 2: java Client.java http://HOST:PORT */
final class Client {
  private static final String BODY = "größe 🎉";

  public static void main(String[] arguments) {
    var key = AwsBasicCredentials.create("AKSERVICE", "secret-of-service");
    try (var sqs =
        SqsClient.builder()
            .endpointOverride(URI.create(arguments[0]))
            .region(Region.EU_WEST_1)
            .credentialsProvider(StaticCredentialsProvider.create(key))
            .build()) {
      String url = sqs.getQueueUrl(request -> request.queueName("orders")).queueUrl();
      send(sqs, url);
      receive(sqs, url);
      errors(sqs, url);
      try (var sns =
          SnsClient.builder()
              .endpointOverride(URI.create(arguments[0]))
              .region(Region.EU_WEST_1)
              .credentialsProvider(StaticCredentialsProvider.create(key))
              .build()) {
        fanOut(sns, sqs, url);
      }
    }
    System.out.println("all good");
  }

  /** Sends one message with attributes, and a batch whose bad entry does not harm the other. */
  private static void send(SqsClient sqs, String url) {
    var price = MessageAttributeValue.builder().dataType("Number").stringValue("1.50").build();
    var bytes = SdkBytes.fromByteArray(new byte[] {0, -1});
    var image = MessageAttributeValue.builder().dataType("Binary").binaryValue(bytes).build();
    var attributes = Map.of("price", price, "image", image);
    sqs.sendMessage(
        request -> request.queueUrl(url).messageBody(BODY).messageAttributes(attributes));
    var good = SendMessageBatchRequestEntry.builder().id("good").messageBody("second").build();
    var bad = SendMessageBatchRequestEntry.builder().id("bad").messageBody("\u0001").build();
    var batch = sqs.sendMessageBatch(request -> request.queueUrl(url).entries(good, bad));
    check(batch.successful().size() == 1 && batch.failed().get(0).id().equals("bad"), batch);
  }

  /** Takes both messages and deletes them. The SDK checks the sums of bodies and attributes. */
  private static void receive(SqsClient sqs, String url) {
    var found = new HashMap<String, Map<String, MessageAttributeValue>>();
    while (found.size() < 2) {
      var answer =
          sqs.receiveMessage(
              request ->
                  request
                      .queueUrl(url)
                      .messageAttributeNames(List.of("All"))
                      .maxNumberOfMessages(10)
                      .waitTimeSeconds(10));
      for (var message : answer.messages()) {
        found.put(message.body(), message.messageAttributes());
        String handle = message.receiptHandle();
        sqs.deleteMessage(request -> request.queueUrl(url).receiptHandle(handle));
      }
    }
    check(found.get(BODY).get("price").stringValue().equals("1.50"), found);
    check(found.get(BODY).get("image").binaryValue().asByteArray()[1] == -1, found);
  }

  private static void fanOut(SnsClient sns, SqsClient sqs, String url) {
    String topic = sns.createTopic(it -> it.name("news").tags(List.of())).topicArn();
    String queue = "arn:aws:sqs:eu-west-1:default:orders";
    var raw = Map.of("RawMessageDelivery", "true");
    sns.subscribe(it -> it.topicArn(topic).protocol("sqs").endpoint(queue).attributes(raw));
    var attributes = sns.getTopicAttributes(it -> it.topicArn(topic)).attributes();
    check(attributes.get("SubscriptionsConfirmed").equals("1"), attributes);
    var entry = PublishBatchRequestEntry.builder().id("a").message(BODY).build();
    var batch = sns.publishBatch(it -> it.topicArn(topic).publishBatchRequestEntries(entry));
    check(batch.successful().size() == 1 && batch.failed().isEmpty(), batch);
    var messages = sqs.receiveMessage(it -> it.queueUrl(url).waitTimeSeconds(10)).messages();
    check(messages.get(0).body().equals(BODY), messages);
    sns.deleteTopic(it -> it.topicArn(topic));
    try {
      sns.publish(it -> it.topicArn(topic).message("late"));
      check(false, "there is such a topic");
    } catch (NotFoundException expected) {
      // The type is what programs catch.
    }
  }

  private static void errors(SqsClient sqs, String url) {
    try {
      sqs.getQueueUrl(request -> request.queueName("none"));
      check(false, "there is such a queue");
    } catch (QueueDoesNotExistException expected) {
      // The type is what programs catch.
    }
    try {
      sqs.deleteMessage(request -> request.queueUrl(url).receiptHandle("invented"));
      check(false, "it is a handle");
    } catch (ReceiptHandleIsInvalidException expected) {
      // The same.
    }
  }

  private static void check(boolean isRight, Object seen) {
    if (!isRight) {
      throw new AssertionError(seen);
    }
  }
}
