"""The clients, and what each of them lacks."""

import enum
import functools

from system.harness import install


class Feature(enum.StrEnum):
    ADDED_PARTITIONS = "switch to added partitions"
    ADMINISTRATION = "administration"
    EARLY_OFFSETS = "offsets in a transaction before its commit"
    GROUPS = "consumer groups"
    HEADER_ORDER = "an order between header names"
    IDEMPOTENCE = "idempotence"
    RECORD_LIMIT = "record limit"
    RECREATED_TOPICS = "switch to a recreated topic"
    RENEW = "renewal of locks"
    REPEATED_HEADERS = "repeated header names"
    REPEATED_TRANSACTIONS = "second transaction of a producer"
    SEQUENCE_AFTER_CONFLICT = "idempotent producer that goes on after a conflict"
    SETTINGS = "settings of topics"
    STABLE_OFFSETS = "wait for stable offsets"
    TRANSACTION_OFFSETS = "offsets in transactions"
    TRANSACTIONS = "transactions"


class Client:
    """`line()` installs the client, and returns the command line of its driver."""

    def __init__(self, name, installer, *arguments, lacks=()):
        self.name, self.line, self.lacks = name, functools.partial(installer, *arguments), set(lacks)


F = Feature
KCAT_LACKS = [F.ADMINISTRATION, F.REPEATED_TRANSACTIONS, F.STABLE_OFFSETS, F.TRANSACTION_OFFSETS]
RSKAFKA_LACKS = [F.GROUPS, F.IDEMPOTENCE, F.REPEATED_HEADERS, F.SETTINGS, F.TRANSACTIONS]
CLIENTS = [
    Client("kcat", install.python, "kcat.py", lacks=KCAT_LACKS),
    Client("confluent-kafka", install.python, "confluent.py"),
    # The coordinator assigns the partitions of its groups.
    Client("kip-848", install.python, "confluent.py", "group.protocol=consumer"),
    Client("kafka-python", install.python, "kafka_python.py", lacks=[F.SEQUENCE_AFTER_CONFLICT]),
    Client("aiokafka", install.python, "aio.py", lacks=[F.SEQUENCE_AFTER_CONFLICT, F.STABLE_OFFSETS]),
    Client("kafkajs", install.node, "kafkajs.mjs", lacks=[F.HEADER_ORDER, F.STABLE_OFFSETS]),
    Client("platformatic", install.node, "platformatic.mjs", lacks=[F.STABLE_OFFSETS]),
    Client("rskafka", install.rust, "rskafka", lacks=RSKAFKA_LACKS),
    Client("java", install.java, "ApacheClient"),
    Client("java-kip-848", install.java, "ApacheClient", "-Dgroup.protocol=consumer"),
    Client("franz-go", install.go, "franz-go", lacks=[F.EARLY_OFFSETS]),
    Client("sarama", install.go, "sarama", lacks=[F.EARLY_OFFSETS]),
    Client("kafka-go", install.go, "kafka-go", lacks=[F.IDEMPOTENCE, F.TRANSACTIONS]),
]
SHARE_CLIENTS = [
    Client("confluent-kafka", install.python, "confluent_share.py", lacks=[F.RECORD_LIMIT, F.RENEW]),
    Client("java", install.java, "ApacheShare"),
    Client("krafka", install.rust, "krafka", lacks=[F.ADDED_PARTITIONS, F.RECREATED_TOPICS]),
]
# The clients of the gate, whose time is limited.
QUICK = ["kcat", "confluent-kafka", "kafka-python", "aiokafka"]
