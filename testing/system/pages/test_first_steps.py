"""A new user copies the commands of README and of "A first cluster". So this test runs their `sh` blocks as printed.

The commands name fixed ports and a fixed folder. So the script gets a network and mounts of its own, and all of its
processes end with it.
"""

import contextlib
import os
import re
import sys
from pathlib import Path

import pytest

from system.harness.processes import ROOT, attempt, output_of

PRINTED_FOLDER = Path("/tmp/tide")
SCRIPT_SECONDS_MAX = 600
NAMESPACES = "unshare --user --map-root-user --net --mount --pid --mount-proc --kill-child".split()

# The reader leaves `tidelog dev` running, and goes on in another terminal.
PRELUDE = f"""
ip link set lo up
mount --bind tide {PRINTED_FOLDER}
tidelog() {{
    if [ "$*" != dev ]; then command tidelog "$@"; return; fi
    command tidelog dev > dev.log &
    until grep --quiet ready dev.log; do kill -0 $!; sleep 0.1; done
}}
"""
READERS_TEST = """
import os

def test_it_has_a_node():
    assert os.environ["KAFKA_BOOTSTRAP_SERVERS"]
"""


@pytest.fixture
def follow(cluster):
    """Runs the commands of a page in a folder that looks like a clone after the demo. Returns their output."""
    clone = cluster.folder
    for name in "target", "tide":
        (clone / name).mkdir()
    (clone / "target/debug").symlink_to(cluster.programs)
    (clone / "examples").symlink_to(ROOT / "examples")
    (clone / "test_application.py").write_text(READERS_TEST)
    (clone / "pytest.ini").write_text("[pytest]\ntestpaths = test_application.py\n")

    tools = [Path(sys.executable).parent, os.environ["PATH"], "/usr/sbin"]
    variables = {"PATH": ":".join(map(str, tools)), "HOME": str(clone), "TMPDIR": str(clone)}

    def run(page):
        blocks = re.findall(r"```sh\n(.*?)```", (ROOT / page).read_text(), re.DOTALL)
        shell = ["bash", "-exo", "pipefail", "-c", PRELUDE + "".join(blocks)]
        return output_of(attempt(*NAMESPACES, *shell, cwd=clone, env=variables, timeout=SCRIPT_SECONDS_MAX))

    with contextlib.ExitStack() as cleanup:
        if not PRINTED_FOLDER.exists():
            PRINTED_FOLDER.mkdir()
            cleanup.callback(PRINTED_FOLDER.rmdir)
        yield run


def test_readme(follow):
    printed = follow("README.md")
    assert "1 passed" in printed
    assert "\npaid\n" in printed
    assert '"hello"' in printed


def test_a_first_cluster(follow):
    printed = follow("docs/start/first-cluster.md")
    assert '\n{"id": 17, "total": 5}\n' in printed
    assert "nobody" in printed


def test_a_first_cluster_goes_on_after_readme(follow):
    """Regression: both pages use one folder, and created channels with the same names in it."""
    follow("README.md")
    assert "nobody" in follow("docs/start/first-cluster.md")


def test_each_linked_figure_of_readme_is_in_its_page():
    """Regression: README said 61 s, and the page that it linked said 62 s."""
    links = re.findall(r"\[([^\]]*\d[^\]]*)\]\((docs/[^)#]*\.md)[^)]*\)", (ROOT / "README.md").read_text())
    assert links
    for text, page in links:
        missing = set(figures(text)) - set(figures((ROOT / page).read_text()))
        assert not missing, f"{page} lacks {missing} of `{text}`"


def figures(text):
    return re.findall(r"\d+(?:[.,]\d+)*", text)
