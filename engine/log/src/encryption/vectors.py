"""Prints vectors.txt. It follows docs/formats/encryption.md, and shares no code with the engine.

It needs the package `cryptography`.
"""

import hmac
import struct

from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

MASTER, KEY, KEY_ID, NUMBER = bytes([1] * 32), bytes(range(32)), 0x0102030405060708, 3


def crc32c(data):
    crc = 0xFFFFFFFF
    for byte in data:
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ 0x82F63B78 * (crc & 1)
    return crc ^ 0xFFFFFFFF


def derive(key, label, salt=b""):
    return HKDF(SHA256(), 32, b"tidelog encryption 1", label + b"\0" + salt).derive(key)


def mac(key, label, data):
    return hmac.digest(derive(key, label), data, "sha256")


def seal(key, context, secret):
    salt = mac(key, b"seal salt", struct.pack(">Q", len(context)) + context + secret)[:24]
    return salt + AESGCM(derive(key, b"seal", salt)).encrypt(bytes(12), secret, context)


def batch(covered):
    return struct.pack(">qiiBI", 7, len(covered) + 9, 2, 2, crc32c(covered)) + covered


def encrypt(plain, salt):
    associated = bytes([plain[21] | 0x80]) + plain[22:61] + struct.pack(">Q", KEY_ID)
    text = AESGCM(derive(KEY, b"batch", salt)).encrypt(bytes(12), plain[17:21] + plain[61:], associated)
    return batch(associated + salt + text)


plain = batch(struct.pack(">Hiqqqhii", 0, 0, 1000, 1000, 9, 1, 5, 1) + b"\x16\0\0\0\x02k\x08paid\0")
master_id = int.from_bytes(mac(MASTER, b"id", b"")[:8], "big")
file = b"TLOGKEY1" + struct.pack("<QIQ", KEY_ID, NUMBER, master_id)
file += seal(MASTER, struct.pack(">QI", KEY_ID, NUMBER), KEY)
print("file", (file + struct.pack("<I", crc32c(file))).hex())
print("plain", plain.hex())
print("given", encrypt(plain, bytes([5] * 24)).hex())
print("computed", encrypt(plain, mac(KEY, b"batch salt", plain[16:])[:24]).hex())
print("checksum", mac(KEY, b"checksum", struct.pack(">Q", 42))[:4].hex())
print("sealed", (struct.pack(">Q", KEY_ID) + seal(KEY, b"alice", b"secret")).hex())
