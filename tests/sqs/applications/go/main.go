// The application of check_sdks.py, with the AWS SDK for Go.
package main

import (
	"bufio"
	"context"
	"fmt"
	"log"
	"os"
	"strconv"
	"strings"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/credentials"
	"github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"
)

func main() {
	ctx := context.Background()
	client := sqs.New(sqs.Options{
		Region:       os.Getenv("AWS_REGION"),
		BaseEndpoint: aws.String(os.Getenv("AWS_ENDPOINT_URL")),
		Credentials: credentials.NewStaticCredentialsProvider(
			os.Getenv("AWS_ACCESS_KEY_ID"), os.Getenv("AWS_SECRET_ACCESS_KEY"), ""),
	})
	queue, err := client.GetQueueUrl(ctx, &sqs.GetQueueUrlInput{QueueName: aws.String(os.Getenv("QUEUE"))})
	if err != nil {
		log.Fatal(err)
	}

	go work(ctx, client, queue.QueueUrl)
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		line := aws.String(lines.Text())
		input := sqs.SendMessageInput{QueueUrl: queue.QueueUrl, MessageBody: line}
		if strings.HasSuffix(*queue.QueueUrl, ".fifo") {
			input.MessageGroupId = aws.String(strconv.Itoa(parse(line) % 7))
			input.MessageDeduplicationId = line
		}
		if _, err := client.SendMessage(ctx, &input); err != nil {
			log.Fatal(err)
		}
	}
}

func work(ctx context.Context, client *sqs.Client, url *string) {
	failed := map[int]bool{}
	for {
		input := sqs.ReceiveMessageInput{QueueUrl: url, MaxNumberOfMessages: 10, WaitTimeSeconds: 20}
		received, err := client.ReceiveMessage(ctx, &input)
		if err != nil {
			log.Fatal(err)
		}

		var done []types.DeleteMessageBatchRequestEntry
		stopped := map[int]bool{}
		for _, message := range received.Messages {
			number := parse(message.Body)
			// A response can have several messages of a FIFO group. Those behind a failed one must wait for it.
			if stopped[number%7] {
				continue
			}
			if number%10 == 0 && !failed[number] {
				failed[number] = true
				stopped[number%7] = strings.HasSuffix(*url, ".fifo")
				fmt.Println("failed", number)
				continue
			}
			fmt.Println("done", number)
			done = append(done, types.DeleteMessageBatchRequestEntry{Id: message.MessageId, ReceiptHandle: message.ReceiptHandle})
		}
		if len(done) == 0 {
			continue
		}
		if _, err := client.DeleteMessageBatch(ctx, &sqs.DeleteMessageBatchInput{QueueUrl: url, Entries: done}); err != nil {
			log.Fatal(err)
		}
	}
}

func parse(text *string) int {
	number, err := strconv.Atoi(*text)
	if err != nil {
		log.Fatal(err)
	}
	return number
}
