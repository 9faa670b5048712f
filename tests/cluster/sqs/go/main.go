// What a service does with the AWS SDK for Go 2: sqs http://HOST:PORT
package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log"
	"os"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/credentials"
	"github.com/aws/aws-sdk-go-v2/service/sns"
	snstypes "github.com/aws/aws-sdk-go-v2/service/sns/types"
	"github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"
)

func main() {
	if err := run(context.Background(), os.Args[1]); err != nil {
		log.Fatal(err)
	}
	fmt.Println("all good")
}

func run(ctx context.Context, endpoint string) error {
	client := sqs.New(sqs.Options{
		BaseEndpoint: aws.String(endpoint),
		Region:       "eu-west-1",
		Credentials:  credentials.NewStaticCredentialsProvider("AKSERVICE", "secret-of-service", ""),
	})
	found, err := client.GetQueueUrl(ctx, &sqs.GetQueueUrlInput{QueueName: aws.String("orders")})
	if err != nil {
		return err
	}
	url := found.QueueUrl
	if err := send(ctx, client, url); err != nil {
		return err
	}
	if err := receive(ctx, client, url); err != nil {
		return err
	}

	_, err = client.GetQueueUrl(ctx, &sqs.GetQueueUrlInput{QueueName: aws.String("none")})
	if _, ok := errors.AsType[*types.QueueDoesNotExist](err); !ok {
		return fmt.Errorf("want QueueDoesNotExist, not %w", err)
	}
	invented := &sqs.DeleteMessageInput{QueueUrl: url, ReceiptHandle: aws.String("invented")}
	_, err = client.DeleteMessage(ctx, invented)
	if _, ok := errors.AsType[*types.ReceiptHandleIsInvalid](err); !ok {
		return fmt.Errorf("want ReceiptHandleIsInvalid, not %w", err)
	}
	return fanOut(ctx, client, url)
}

// fanOut subscribes the queue to a topic, and publishes there.
func fanOut(ctx context.Context, queues *sqs.Client, url *string) error {
	same := queues.Options()
	client := sns.New(sns.Options{BaseEndpoint: same.BaseEndpoint, Region: same.Region, Credentials: same.Credentials})
	topic, err := client.CreateTopic(ctx, &sns.CreateTopicInput{Name: aws.String("news")})
	if err != nil {
		return err
	}
	_, err = client.Subscribe(ctx, &sns.SubscribeInput{
		TopicArn:   topic.TopicArn,
		Protocol:   aws.String("sqs"),
		Endpoint:   aws.String("arn:aws:sqs:eu-west-1:default:orders"),
		Attributes: map[string]string{"RawMessageDelivery": "true"},
	})
	if err != nil {
		return err
	}
	news := &sns.PublishInput{TopicArn: topic.TopicArn, Message: aws.String("größe 🎉")}
	if _, err := client.Publish(ctx, news); err != nil {
		return err
	}
	answer, err := queues.ReceiveMessage(ctx, &sqs.ReceiveMessageInput{QueueUrl: url, WaitTimeSeconds: 10})
	if err != nil || len(answer.Messages) != 1 || *answer.Messages[0].Body != *news.Message {
		return fmt.Errorf("want the news, not %+v: %w", answer, err)
	}
	if _, err := client.DeleteTopic(ctx, &sns.DeleteTopicInput{TopicArn: topic.TopicArn}); err != nil {
		return err
	}
	var missing *snstypes.NotFoundException
	if _, err := client.Publish(ctx, news); !errors.As(err, &missing) {
		return fmt.Errorf("want NotFoundException, not %w", err)
	}
	return nil
}

// send sends one message with attributes, and a batch whose bad entry does not harm the other.
func send(ctx context.Context, client *sqs.Client, url *string) error {
	_, err := client.SendMessage(ctx, &sqs.SendMessageInput{
		QueueUrl:    url,
		MessageBody: aws.String("größe 🎉"),
		MessageAttributes: map[string]types.MessageAttributeValue{
			"price": {DataType: aws.String("Number"), StringValue: aws.String("1.50")},
			"image": {DataType: aws.String("Binary"), BinaryValue: []byte{0, 255}},
		},
	})
	if err != nil {
		return err
	}
	batch, err := client.SendMessageBatch(ctx, &sqs.SendMessageBatchInput{
		QueueUrl: url,
		Entries: []types.SendMessageBatchRequestEntry{
			{Id: aws.String("good"), MessageBody: aws.String("second")},
			{Id: aws.String("bad"), MessageBody: aws.String("\x01")},
		},
	})
	if err != nil {
		return err
	}
	if len(batch.Successful) != 1 || len(batch.Failed) != 1 || *batch.Failed[0].Id != "bad" {
		return fmt.Errorf("want one success and one failure, not %+v", batch)
	}
	return nil
}

// receive takes both messages and deletes them.
func receive(ctx context.Context, client *sqs.Client, url *string) error {
	found := map[string]map[string]types.MessageAttributeValue{}
	for len(found) < 2 {
		answer, err := client.ReceiveMessage(ctx, &sqs.ReceiveMessageInput{
			QueueUrl:              url,
			MaxNumberOfMessages:   10,
			MessageAttributeNames: []string{"All"},
			WaitTimeSeconds:       10,
		})
		if err != nil {
			return err
		}
		for _, message := range answer.Messages {
			found[*message.Body] = message.MessageAttributes
			deleted := &sqs.DeleteMessageInput{QueueUrl: url, ReceiptHandle: message.ReceiptHandle}
			if _, err := client.DeleteMessage(ctx, deleted); err != nil {
				return err
			}
		}
	}
	order := found["größe 🎉"]
	price, image := order["price"].StringValue, order["image"].BinaryValue
	if price == nil || *price != "1.50" || !bytes.Equal(image, []byte{0, 255}) {
		return fmt.Errorf("the attributes are %+v", order)
	}
	return nil
}
