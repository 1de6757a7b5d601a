// The application of check_sdks.py, with sqs-consumer.
import { createInterface } from "node:readline";
import { SendMessageCommand, SQSClient } from "@aws-sdk/client-sqs";
import { Consumer } from "sqs-consumer";

const queueUrl = process.env.QUEUE_URL;
const sqs = new SQSClient({ endpoint: process.env.AWS_ENDPOINT_URL });
const failed = new Set();

function handleMessage(message) {
  const { number } = JSON.parse(message.Body);
  if (number % 10 === 0 && !failed.has(number)) {
    failed.add(number);
    console.log(`failed ${number}`);
    throw new Error("the first attempt fails");
  }
  console.log(`done ${number}`);
  return message;
}

const consumer = Consumer.create({ queueUrl, sqs, handleMessage });
consumer.on("error", (error) => console.error(error.message));
consumer.start();

for await (const line of createInterface({ input: process.stdin })) {
  const number = Number(line);
  const order = queueUrl.endsWith(".fifo") && { MessageGroupId: `${number % 7}`, MessageDeduplicationId: line };
  await sqs.send(new SendMessageCommand({ QueueUrl: queueUrl, MessageBody: JSON.stringify({ number }), ...order }));
}
consumer.stop();
