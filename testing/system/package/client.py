"""A Kafka client on the developer's machine, behind a published port.

    client.py PORT CONTAINER_ADDRESS COUNT

Forwards 127.0.0.1:PORT to the container's port 9092, writes one record, and expects to read COUNT in a consumer group.
"""
import contextlib
import socket
import sys
import threading
import time

from confluent_kafka import Consumer, Producer

WAIT_SECONDS = 60


def copy(source, sink):
    with contextlib.suppress(OSError):
        while data := source.recv(1 << 16):
            sink.sendall(data)
        sink.shutdown(socket.SHUT_WR)


def forward(listener, address):
    while True:
        near, far = listener.accept()[0], socket.create_connection((address, 9092))
        for ends in [(near, far), (far, near)]:
            threading.Thread(target=copy, args=ends, daemon=True).start()


def main(port, address, count):
    listener = socket.create_server(("127.0.0.1", port))
    threading.Thread(target=forward, args=(listener, address), daemon=True).start()
    settings = {"bootstrap.servers": f"localhost:{port}"}
    producer, errors = Producer(settings), []
    producer.produce("orders", f"through {port}", on_delivery=lambda error, _: errors.append(error))
    assert producer.flush(WAIT_SECONDS) == 0 and errors == [None], errors
    # The container's own address would work in this test, but not behind an engine.
    brokers = [(broker.host, broker.port) for broker in producer.list_topics(timeout=WAIT_SECONDS).brokers.values()]
    assert brokers == [("127.0.0.1", port)], brokers
    consumer = Consumer(settings | {"group.id": f"group-{port}", "auto.offset.reset": "earliest"})
    consumer.subscribe(["orders"])
    values, deadline = [], time.monotonic() + WAIT_SECONDS
    while len(values) < count and time.monotonic() < deadline:
        values += [record.value() for record in consumer.consume(count, 0.5) if not record.error()]
    consumer.close()
    assert len(values) == count and f"through {port}".encode() in values, values


if __name__ == "__main__":
    main(int(sys.argv[1]), sys.argv[2], int(sys.argv[3]))
