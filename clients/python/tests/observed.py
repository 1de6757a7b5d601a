"""A client of real brokers whose requests a test can count, hold and lose."""

import asyncio
import json

from pubsub_client import AsyncClient


class Observed:
    """Records the body of each publish, take and ack once, however often it is retried."""

    def __init__(self, cluster):
        self.client = AsyncClient(cluster.urls)
        self.client._http.event_hooks = {"request": [self._on_request], "response": [self._on_response]}
        self._bodies = {"publish": {}, "take": {}, "ack": {}}
        #: By the number of a publish request, from 1: what is awaited before the client gets its first response.
        self.after_publish = {}

    def bodies(self, route):
        return list(self._bodies[route].values())

    def sizes(self):
        return [len(body.get("records", [body])) for body in self.bodies("publish")]

    def run(self, scenario):
        async def main():
            async with self.client:
                return await asyncio.wait_for(scenario(), 60)

        return asyncio.run(main())

    async def _on_request(self, request):
        route = request.url.path.rsplit("/", 1)[-1]
        if route in self._bodies:
            self._bodies[route][request.headers["x-request-id"]] = json.loads(request.content)

    async def _on_response(self, response):
        if response.url.path.endswith("/publish") and (act := self.after_publish.pop(len(self._bodies["publish"]), None)):
            await act()
