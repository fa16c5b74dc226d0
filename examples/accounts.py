"""Several programs change accounts at the same time, and no balance may go below zero.

Each change is a record: the key is the account, and the value is the amount. A writer reads all records, and decides.
The broker stores its record only if nobody else has written since. Otherwise the writer reads on, and decides again.

    pip install confluent-kafka
    tidelog channel create accounts --partitions 1 --set conditional.append.enable=true
    KAFKA_BOOTSTRAP_SERVERS=localhost:9092 python3 accounts.py ACCOUNT AMOUNT [COUNT]

`src/bin/accounts.rs` is the same program in Rust.
"""

import argparse
import collections
import os

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, KafkaException, Producer, TopicPartition

CHANNEL = "accounts"
TIMEOUT_SECONDS = 30


class Accounts:
    def __init__(self, servers):
        # Without idempotence, the retry of a stored record would look like a conflict, and we would book it twice.
        self.producer = Producer({"bootstrap.servers": servers, "enable.idempotence": True, "linger.ms": 0})
        # A question for the end waits behind the current fetch, so fetches are short.
        self.consumer = Consumer(
            {"bootstrap.servers": servers, "group.id": "unused", "enable.auto.commit": False, "fetch.wait.max.ms": 10}
        )
        self.consumer.assign([TopicPartition(CHANNEL, 0, OFFSET_BEGINNING)])
        # The balances are the sums of all records before the offset `end`.
        self.balances = collections.Counter()
        self.end = 0

    def change(self, account, amount):
        """Returns whether the change is accepted, and the balance after that decision."""
        while True:
            self.read_to_end()
            balance = self.balances[account]
            if balance + amount < 0:
                return False, balance
            if self.append_at_end(account, amount):
                return True, balance + amount

    def read_to_end(self):
        start, end = self.consumer.get_watermark_offsets(TopicPartition(CHANNEL, 0), TIMEOUT_SECONDS)
        # A channel that was created again does not start at offset 0.
        self.end = max(self.end, start)
        while self.end < end:
            record = self.consumer.poll(TIMEOUT_SECONDS)
            if record is None:
                raise TimeoutError(f"cannot read offset {self.end}")
            if record.error():
                raise KafkaException(record.error())
            self.balances[record.key().decode()] += int(record.value())
            self.end = record.offset() + 1

    def append_at_end(self, account, amount):
        """Returns False if another writer was faster. After any other error, the record may be stored or not."""
        reports = []
        self.producer.produce(
            CHANNEL,
            partition=0,
            key=account,
            value=str(amount),
            headers={"tidelog-expected-offset": str(self.end)},
            on_delivery=lambda error, _record: reports.append(error),
        )
        self.producer.flush()

        [error] = reports
        if error and error.code() != KafkaError.OFFSET_OUT_OF_RANGE:
            raise KafkaException(error)
        return error is None


def main():
    parser = argparse.ArgumentParser(description="Changes the balance of an account, unless it would go below zero.")
    parser.add_argument("account")
    parser.add_argument("amount", type=int, help="negative for a withdrawal")
    parser.add_argument("count", type=int, nargs="?", default=1, help="how often")
    arguments = parser.parse_args()

    accounts = Accounts(os.environ.get("KAFKA_BOOTSTRAP_SERVERS", "localhost:9092"))
    for _ in range(arguments.count):
        is_accepted, balance = accounts.change(arguments.account, arguments.amount)
        verdict = "accepted" if is_accepted else "refused"
        print(f"{verdict}: {arguments.account} has {balance}", flush=True)
    accounts.consumer.close()


if __name__ == "__main__":
    main()
