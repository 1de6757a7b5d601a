// platformatic.mjs BROKERS TOPIC publish CODEC   publishes the lines of standard input; ends well if all are acknowledged
// platformatic.mjs BROKERS TOPIC read GROUP      prints what a member of the group gets, until standard input ends
// platformatic.mjs BROKERS TOPIC describe GROUP  prints the number of the group's members
import { createInterface } from 'node:readline';
import { setTimeout } from 'node:timers/promises';
import { Admin, Consumer, Producer, stringDeserializers, stringSerializers } from '@platformatic/kafka';

const [brokers, topic, command, option] = process.argv.slice(2);
const settings = { clientId: 'platformatic', bootstrapBrokers: brokers.split(','), retries: 2, retryDelay: 200 };

// This client's own retries go to the same broker, even if it is dead. The application must look for the new leader.
async function withFailover(client, operation) {
  for (let attempt = 1; ; attempt++) {
    try {
      return await operation();
    } catch (error) {
      if (attempt === 50) throw error;
      await setTimeout(500);
      client.clearMetadata();
    }
  }
}

if (command === 'publish') {
  const producer = new Producer({ ...settings, idempotent: true, compression: option, serializers: stringSerializers });
  const waiting = [];
  const send = (messages) => withFailover(producer, () => producer.send({ messages }));
  for await (const value of createInterface({ input: process.stdin })) {
    waiting.push({ topic, value });
    if (waiting.length === 50) await send(waiting.splice(0));
  }
  if (waiting.length > 0) await send(waiting);
  await producer.close();
} else if (command === 'describe') {
  const admin = new Admin(settings);
  console.log((await admin.describeGroups({ groups: [option] })).get(option).members.size);
  await admin.close();
} else {
  const consumer = new Consumer({ ...settings, groupId: option, deserializers: stringDeserializers });
  const reading = withFailover(consumer, async () => {
    const stream = await consumer.consume({ topics: [topic], mode: 'committed', fallbackMode: 'earliest', maxWaitTime: 200 });
    for await (const { value } of stream) console.log(value);
  });
  for await (const _ of process.stdin);
  await consumer.close(true);
  await reading;
}
