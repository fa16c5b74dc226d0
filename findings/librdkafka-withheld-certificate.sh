#!/usr/bin/env bash
# librdkafka (confluent-kafka 2.16.1): the client does not send the certificate that it was given.
#
# Guess:  a client with `ssl.certificate.location` sends that certificate, as `openssl s_client` does. A server that
#         does not trust its authority says so, with the alert `unknown ca`.
# Result: if the server's request names other authorities, librdkafka sends no certificate. The alert is
#         `certificate required`, and the server never sees which client it was.
# Hits:   the replacement of an authority. Both logs say that a client has no certificate, but it has an old one.
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
cd "$folder"
for name in trusted other; do
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj "/CN=$name" \
        -keyout $name.key -out $name.pem 2>/dev/null
done
python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check confluent-kafka==2.16.1
venv/bin/python - <<'PYTHON'
import socket
import subprocess
import time

from confluent_kafka import Producer

with socket.create_server(("127.0.0.1", 0)) as free:
    address = f"127.0.0.1:{free.getsockname()[1]}"
server = subprocess.Popen(
    f"openssl s_server -accept {address} -cert trusted.pem -key trusted.key -CAfile trusted.pem -Verify 1 "
    "-verify_return_error -www".split(), stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
try:
    errors, deadline = [], time.monotonic() + 60
    producer = Producer({
        "bootstrap.servers": address, "security.protocol": "SSL", "enable.ssl.certificate.verification": False,
        "ssl.certificate.location": "other.pem", "ssl.key.location": "other.key",
        "log_level": 0, "error_cb": lambda error: errors.append(error.str())})
    while not any("alert" in error for error in errors) and time.monotonic() < deadline:
        producer.poll(0.2)
    of_openssl = subprocess.run(f"openssl s_client -connect {address} -cert other.pem -key other.key -ign_eof".split(),
                                input="", capture_output=True, text=True, timeout=60).stderr
finally:
    server.kill()
alerts = [error for error in errors if "alert" in error]
print(f"librdkafka: {alerts[:1]}\nopenssl: {of_openssl.splitlines()[-1]}")
assert alerts and "certificate required" in alerts[0], "the behaviour has changed"
assert "unknown ca" in of_openssl, "the behaviour has changed"
PYTHON
