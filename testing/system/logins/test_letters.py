"""The nodes write dead letters for a client whose address they do not know."""

from system.harness.processes import until


def test_dead_letters_do_not_bypass_a_denial_for_a_range(new_cluster):
    """Regression: such a denial did not count, so letters gave the user records that it may not read."""
    with new_cluster() as cluster:
        cluster.start_alone(kafka_listen="127.0.0.1:0")
        cluster.run("channel", "create", "orders", "copies", "--partitions", 1)
        cluster.run("produce", "orders", given="secret")
        cluster.add_user("ann", "a long enough password", "channel:*", "group:*")
        denial = ["user:ann", "read", "channel:orders", "--deny", "--from", "127.0.0.0/8"]
        cluster.run("acl", "add", *denial)
        letters = ["topic.name=copies", "copy.record.enable=true", "principal=user:ann"]
        settings = [f"--set=errors.deadletterqueue.{setting}" for setting in letters]
        cluster.run("group", "configure", "jobs", "--set=share.auto.offset.reset=earliest", *settings)
        cluster.run("work", "orders", "--group", "jobs", "--max", 1, "--", "sh", "-c", "exit 65")

        def is_refused():
            return "lacks `read`" in cluster.log(0) + cluster.attempt("group", "describe", "jobs").stdout

        until("the letter or its refusal", lambda: cluster.values("copies") or is_refused())
        assert cluster.values("copies") == []
        cluster.run("acl", "remove", *denial)
        until("the letter", lambda: cluster.values("copies"))
