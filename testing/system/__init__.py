"""Tests of the built programs, with real processes and the programs of others. CONTRIBUTING.md says how to run them.

Each folder has one subject. `harness/` has what they share, and `drivers/` has the programs around Kafka clients.

No test is skipped. It installs the pinned programs that it needs, and fails if the system lacks one. In a file with the
marker `story`, the tests are steps: they share a fixture of the module, and the first failure ends the run.
"""
