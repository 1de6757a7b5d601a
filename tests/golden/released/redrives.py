"""A queue whose dead letters were redriven as copies in its topic, as releases up to 0.5.0 do.

Five orders have the values 0 to 4, and the first four were dead-lettered. The copy of order 0 is finished, that of order 1 waits
for a retry, and that of order 2 was never delivered. Order 3 is not redriven.
"""

from __future__ import annotations

from keys_and_values import create, read
from make_0_2_0 import DAY_MS, Broker, Json, only, publish, wait

TOPIC, GROUP = "orders", "packers"
QUEUE = {"topic": TOPIC, "group_id": GROUP}


def take(broker: Broker, count: int, group: str = GROUP, timeout_ms: int = 10_000) -> Json:
    return broker.do("POST /take", {"topic": TOPIC, "group_id": group, "max_records": count, "timeout_ms": timeout_ms})


def receipts(taken: Json) -> list[str]:
    return [job["receipt"] for job in taken["answer"]["records"]]


def fill_dead_letters(broker: Broker) -> None:
    """Stop before the redrive, which requests feature level 9."""
    create(broker, TOPIC)
    broker.do(f"PATCH /groups/{GROUP}", {"topic": TOPIC, "ack_wait_ms": 3_600_000})
    publish(broker, TOPIC, [{"key": f"order-{number}", "value": number} for number in range(5)])
    *failed, done = receipts(take(broker, 5))
    broker.do("POST /ack", {**QUEUE, "dead": failed, "done": [done]})
    wait("the dead letters are recorded", lambda: not broker.do(f"GET /groups/{GROUP}")["answer"]["work"][0]["dying"])


def fill(broker: Broker) -> None:
    fill_dead_letters(broker)
    selected = {"topic": TOPIC, "dead_letters": [{"partition": 0, "offset": offset} for offset in range(3)]}
    assert broker.do(f"POST /groups/{GROUP}/redrive", selected)["answer"]["redriven"] == 3
    done, retried = receipts(take(broker, 2))
    broker.do("POST /ack", {**QUEUE, "done": [done], "retry": [retried], "delay_ms": DAY_MS})


def stored(broker: Broker) -> list[Json]:
    letters = broker.do(f"GET /groups/{GROUP}/dead-letters?topic={TOPIC}&include_redriven=true")
    copies = [broker.do(f"GET /groups/{GROUP}/jobs/0/{offset}?topic={TOPIC}") for offset in (5, 6)]
    return [
        read(broker, TOPIC),
        only(letters, ("dead_letters", "value", "redriven")),
        *(only(copy, ("state",)) for copy in copies),
    ]


def delivers(broker: Broker, values: list[int], group: str = GROUP) -> Json:
    taken = only(take(broker, 10, group, 10_000 if values else 0), ("records", "value"))
    assert [job["value"] for job in taken["answer"]["records"]] == values, taken
    return taken


def redrive(broker: Broker) -> Json:
    return only(broker.do(f"POST /groups/{GROUP}/redrive", {"topic": TOPIC}), ("redriven",))


def used(broker: Broker) -> list[Json]:
    """Each unfinished copy reaches its group once, and no copy reaches another queue."""
    return [
        delivers(broker, [2]),
        only(broker.do(f"POST /groups/{GROUP}/retry", {"topic": TOPIC}), ()),
        delivers(broker, [1]),
        delivers(broker, []),
        delivers(broker, [0, 1, 2, 3, 4], "auditors"),
    ]
