"""The client kafka-python.

kafka_python.py BROKERS TOPIC publish CODEC   publishes the lines of standard input; ends well if all are acknowledged
kafka_python.py BROKERS TOPIC read GROUP      prints what a member of the group gets, until standard input ends
"""

import sys
import threading

from kafka import KafkaConsumer, KafkaProducer

brokers, topic, command, option = sys.argv[1:]

if command == "publish":
    codec = None if option == "none" else option
    producer = KafkaProducer(bootstrap_servers=brokers.split(","), compression_type=codec, enable_idempotence=True)
    for sent in [producer.send(topic, line.removesuffix("\n").encode()) for line in sys.stdin]:
        sent.get(60)
    producer.close()
else:
    settings = {"group_id": option, "auto_offset_reset": "earliest"}
    consumer = KafkaConsumer(topic, bootstrap_servers=brokers.split(","), **settings)
    # A group leader that lacks the metadata has to rejoin, which this client can fail to complete.
    consumer.partitions_for_topic(topic)
    reader = threading.Thread(target=sys.stdin.read)
    reader.start()
    while reader.is_alive():
        for messages in consumer.poll(100).values():
            for message in messages:
                print(message.value.decode(), flush=True)
    consumer.close()
