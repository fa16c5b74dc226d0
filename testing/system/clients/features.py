"""What clients lack. The scenarios ask for it, and the table of the results names it."""

import enum


class Feature(enum.Enum):
    """What some clients lack. The table of the results names it."""

    ADDED_PARTITIONS = "switch to added partitions"
    ADMINISTRATION = "administration"
    GROUPS = "consumer groups"
    HEADER_ORDER = "an order between header names"
    IDEMPOTENCE = "idempotence"
    RECORD_LIMIT = "record limit"
    RECREATED_TOPICS = "switch to a recreated topic"
    RENEW = "renewal of locks"
    REPEATED_HEADERS = "repeated header names"
    REPEATED_TRANSACTIONS = "second transaction of a producer"
    SETTINGS = "settings of topics"
    STABLE_OFFSETS = "wait for stable offsets"
    TRANSACTION_OFFSETS = "offsets in transactions"
    TRANSACTIONS = "transactions"


class CannotApply(Exception):
    """The client cannot take part in the scenario. The text says why."""
