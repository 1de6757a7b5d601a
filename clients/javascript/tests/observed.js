// A client of real brokers whose requests a test can count, hold and lose.

import { randomUUID } from 'node:crypto';
import { Client } from 'pubsub-client';

export const numbers = (count) => Array.from({ length: count }, (_, index) => index);

/** Creates a topic of one partition, and returns it with a client that records the body of each publish, take and ack. */
export async function observed(cluster, settings = {}) {
  const seen = { topic: `t-${randomUUID()}`, publish: [], take: [], ack: [], afterPublish: async () => {} };
  const observe = async (url, init) => {
    const route = new URL(url).pathname.split('/').at(-1);
    seen[route]?.push(JSON.parse(init.body));
    const response = await fetch(url, init);
    if (route === 'publish') await seen.afterPublish(seen.publish.length);
    return response;
  };
  seen.client = new Client(cluster.urls, { fetch: observe, log: () => {} });
  await seen.client.admin.createTopic(seen.topic, { partitions: 1, rf: 1, ...settings });
  return seen;
}
