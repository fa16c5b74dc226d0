"""Writers that do not know of each other could overdraw an account. The examples in Rust and Python must not.

Two writers of each language withdraw from one account, as the command of `tidelog dev`. The writers of one language
cannot empty it, so both languages succeed in part.
"""

import itertools
import os
import sys

from system.harness.processes import ROOT, SECONDS_MAX

DEPOSIT = 3_010
AMOUNT = 30
# The withdrawals of each writer.
COUNT = 40
WRITERS = ["python-1", "python-2", "rust-1", "rust-2"]

# Python starts slowly, so Rust waits for its first line.
SCRIPT = f"""
set -e
tidelog channel create accounts --partitions 1 --set conditional.append.enable=true
accounts ann {DEPOSIT}
for number in 1 2; do "$PYTHON" "$EXAMPLE" ann -{AMOUNT} {COUNT} > python-$number.log 2>&1 & done
until [ -s python-1.log ]; do sleep 0.01; done
for number in 1 2; do accounts ann -{AMOUNT} {COUNT} > rust-$number.log 2>&1 & done
wait
tidelog consume accounts > changes
"""


def test_exactly_the_covered_withdrawals_are_accepted(cluster, programs):
    variables = cluster.variables | {
        "PATH": f"{programs}{os.pathsep}{os.environ['PATH']}",
        "TMPDIR": str(cluster.folder),
        "PYTHON": sys.executable,
        "EXAMPLE": str(ROOT / "examples/accounts.py"),
    }
    dev = cluster.spawn("dev", programs / "tidelog", "dev", "--", "sh", "-c", SCRIPT, env=variables)
    assert dev.wait(SECONDS_MAX) == 0, dev.output()

    changes = [int(line) for line in (cluster.folder / "changes").read_text().splitlines()]
    covered, rest = divmod(DEPOSIT, AMOUNT)
    balances = list(itertools.accumulate(changes))
    assert min(balances) >= 0, "the account was overdrawn"
    assert changes == [DEPOSIT] + [-AMOUNT] * covered

    # Each writer has decided by the balance just before its record, so no two have printed the same one.
    accepted = [f"accepted: ann has {balance}" for balance in balances[1:]]
    refused = [f"refused: ann has {rest}"] * (len(WRITERS) * COUNT - covered)
    printed = [line for writer in WRITERS for line in (cluster.folder / f"{writer}.log").read_text().splitlines()]
    assert sorted(printed) == sorted(accepted + refused)
