"""Good and bad tokens over SASL, over HTTP and in `tidelog token check`. The gate runs this file, on one node."""

import functools
import json
import os
import time
import tomllib
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer

import pytest

from system.harness.processes import attempt, background, until
from system.logins.signed import NOT_AUTHORIZED, OTHER_MECHANISM, TOKEN, Key, Sasl, http, start

KEY = Key("first")


@pytest.fixture(scope="module")
def node(new_cluster):
    with new_cluster() as cluster:
        yield start(cluster, KEY, access_admins="client:*,user:sso.root", logging_level="debug")


def test_a_token_gives_its_user_and_roles(node):
    assert 590 < Sasl(node.servers).log_in(KEY.token(), identity="a=shop") <= 600
    assert [Sasl(node.servers).log_in(KEY.token(seconds)) for seconds in (-30, 1e15)] == [30, 3_600]
    answer = http(node, KEY.token())
    assert json.load(answer)["user"] == "sso.shop" and "Set-Cookie" not in answer.headers
    tokens = [KEY.token(), KEY.token(groups=[]), KEY.token(sub="root", groups=[])]
    allowed = [http(node, token, "/v1/channels/orders/records").status == 200 for token in tokens]
    assert allowed == [True, False, True]
    (node.folder / "token.txt").write_text(KEY.token() + "\n")
    checked = node.json("token", "check", "token.txt")
    assert (checked["user"], checked["roles"]) == ("sso.shop", ["programs"])


def test_a_bad_token_is_refused_with_its_reason_and_never_logged(node):
    node.add_user("sso.local", "sesame")
    for token, reason in [
        ("opaque", "E2701"),
        (KEY.token(alg="none"), "unsigned"),
        (Key(KEY.name).token(), "E2703"),
        (KEY.token(iss="https://other"), "issuer `https://other`"),
        (KEY.token(aud="console"), "audience `console`"),
        (KEY.token(-61), "expired"),
        (KEY.token(sub="sh*"), "E2721"),
        (KEY.token(sub="x" * 125), "E2721"),
        (KEY.token(groups=["a\nb"]), "E2722"),
        (KEY.token(groups=[*map(str, range(257))]), "257 roles"),
        (KEY.token(sub="local"), "has a password"),
    ]:
        answer = http(node, token)
        assert answer.status == 401 and 'Bearer error="invalid_token"' in answer.headers.get_all("WWW-Authenticate")
        texts = [json.load(answer)["error"], Sasl(node.servers).refusal(token)]
        for text in [*texts, node.refuses(reason, "token", "check", given=token)]:
            assert reason in text and token not in text
    assert "authorization id" in Sasl(node.servers).refusal(KEY.token(), identity="a=admin")
    assert TOKEN not in node.refuses("E2740", "token", "check", KEY.token())
    until("the log has a reason", lambda: "reason=E27" in node.log(0))
    assert TOKEN not in node.log(0)


def test_a_new_login_changes_only_the_roles(node):
    client = Sasl(node.servers)
    for groups, error in [(["programs"], 0), ([], NOT_AUTHORIZED), (["programs"], 0)]:
        client.log_in(KEY.token(groups=groups))
        assert client.describe() == error
    assert "another user" in client.refusal(KEY.token(sub="root"))
    client = Sasl(node.servers)
    client.log_in(KEY.token())
    assert client.choose("PLAIN") == OTHER_MECHANISM and client.is_closed()


def test_a_password_for_the_name_ends_the_connections_of_tokens(node):
    client = Sasl(node.servers)
    client.log_in(KEY.token(sub="taken"))
    node.add_user("sso.taken", "sesame")
    assert client.is_closed()


def test_an_event_stream_ends_with_its_token(node):
    began, stream = time.monotonic(), http(node, KEY.token(2), "/v1/channels/orders/events")
    assert stream.status == 200
    for _ in stream:
        assert time.monotonic() - began < 30
    assert time.monotonic() - began > 1.9


def test_the_doctor_warns_of_a_rule_for_every_user(node):
    for rule, warns in [("user:sso.*", False), ("user:*", True)]:
        node.run("acl", "add", rule, "read", "channel:news")
        assert any("covers every token" in note for note in node.report("doctor")["notes"]) == warns


def test_the_rust_client_logs_in_with_the_token_in_a_file(node, programs):
    node.create("accounts")
    node.run("acl", "add", "role:programs", "all", "channel:accounts")
    profile = tomllib.loads(node.profile.read_text())
    token_file = node.folder / "rust-token.txt"
    url = f"tidelog://{profile['nodes'][0]['native']}?ca={node.profile.parent / profile['ca']}&token_file={token_file}"

    def deposit(token):
        token_file.write_text(token + "\n")
        return attempt(programs / "accounts", "ada", 5, env=os.environ | {"TIDELOG_URL": url})

    assert deposit(KEY.token()).stdout == "accepted: ada has 5\n"
    assert "UnknownChannel" in deposit(KEY.token(groups=[])).stderr
    assert "expired" in deposit(KEY.token(-61)).stderr


def serve_keys(cluster, key):
    """Returns an address that has `key` in `pods.json`."""
    key.publish(cluster).replace(cluster.folder / "pods.json")
    files = functools.partial(SimpleHTTPRequestHandler, directory=cluster.folder)
    server = cluster.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), files))
    background(server.serve_forever)
    cluster.callback(server.shutdown)
    return f"http://127.0.0.1:{server.server_port}"


def test_several_issuers_have_their_own_keys_and_names(cluster):
    """Regression: a node refused the name of AD FS as an issuer, although it had the keys from another place."""
    adfs, pod = "http://adfs.example.com/adfs/services/trust", Key("pod")
    url = serve_keys(cluster, pod)
    (cluster.folder / "issuers.toml").write_text(f"""
        [oidc.issuers]
        adfs = {{ issuer = "{adfs}", audience = "tidelog", jwks_file = "keys.json" }}
        down = {{ issuer = "down", audience = "tidelog", jwks_url = "{url}/none" }}
        pods = {{ issuer = "k8s", audience = "tidelog", jwks_url = "{url}/pods.json" }}
    """)
    start(cluster, KEY, config=cluster.folder / "issuers.toml", access_admins="client:*,user:pods.root")

    tokens = [KEY.token(), KEY.token(iss=adfs), pod.token(iss="k8s")]
    assert [json.load(http(cluster, token))["user"] for token in tokens] == ["sso.shop", "adfs.shop", "pods.shop"]
    tokens += [KEY.token(iss=adfs, sub="root"), pod.token(iss="k8s", sub="root")]
    allowed = [http(cluster, token, "/v1/channels/orders/records").status == 200 for token in tokens]
    assert allowed == [True, False, False, False, True]
    Sasl(cluster.servers).log_in(pod.token(iss="k8s"), identity="a=shop")
    assert "E2830" in Sasl(cluster.servers).refusal(KEY.token(groups=["pods.programs"]))
    assert "E2704" in Sasl(cluster.servers).refusal(KEY.token(iss="k8s"))
    until("the stored keys", (cluster.data(0) / "oidc-keys.pods.json").exists)
    until("the finding names the issuer", lambda: "issuer `down`" in json.dumps(cluster.report("health")))


def test_an_issuer_of_the_cluster_settings_owns_its_names_also_after_its_withdrawal(cluster):
    pod = Key("pod")
    url = serve_keys(cluster, pod)
    start(cluster, KEY)

    def configure(**values):
        cluster.run("cluster", "config", "set", *(f"oidc.issuers.pods.{key}={text}" for key, text in values.items()))

    def check_names():
        assert "E2830" in Sasl(cluster.servers).refusal(KEY.token(sub="pods.shop"))
        assert "E2830" in Sasl(cluster.servers).refusal(KEY.token(groups=["pods.programs"]))

    configure(issuer="k8s", audience="tidelog", jwks_url=f"{url}/pods.json", user_prefix="sso.pods.")
    until("the new issuer", lambda: http(cluster, pod.token(iss="k8s")).status == 200)
    assert json.load(http(cluster, pod.token(iss="k8s")))["user"] == "sso.pods.shop"
    assert "E2704" in Sasl(cluster.servers).refusal(pod.token())
    check_names()
    cluster.refuses("oidc.user_prefix", "cluster", "config", "set", "oidc.issuers.pods.user_prefix=sso.")

    configure(issuer="")
    until("the withdrawal", lambda: http(cluster, pod.token(iss="k8s")).status == 401)
    assert json.load(http(cluster, KEY.token()))["user"] == "sso.shop"
    check_names()


def test_unsafe_settings_are_refused(programs, tmp_path):
    def check(text):
        (tmp_path / "node.toml").write_text(text)
        return attempt(programs / "tidelogd", "--check-config", "--config", tmp_path / "node.toml")

    good = '[oidc]\nissuer = "https://a"\naudience = "t"\nconsole = { client_id = "c", url = "https://b" }'
    assert 'console.client_id = "c"' in check(check(good).stdout).stdout
    for old, new, key in [
        ("https://a", "http://a", "oidc.issuer"),
        ('"t"', '""', "oidc.audience"),
        ('"c"', '"t"', "oidc.console.client_id"),
        ("https://b", "", "oidc.console.url"),
    ]:
        assert f"key `{key}`" in check(good.replace(old, new)).stderr


def test_a_cluster_setting_changes_which_tokens_a_running_node_accepts(cluster):
    start(cluster, KEY)
    usual, other = KEY.token(), KEY.token(aud="other")
    until("the change", lambda: cluster.succeeds("cluster", "config", "set", "oidc.audience=other"))
    assert [http(cluster, token).status for token in (usual, other)] == [401, 200]
    cluster.run("cluster", "config", "revert")
    assert [http(cluster, token).status for token in (usual, other)] == [200, 401]

    cluster.run("cluster", "config", "set", "oidc.issuer=")
    assert http(cluster, usual).status == 401
    (cluster.folder / "keys.json").write_text('{"keys": []}')
    cluster.refuses("it gets no keys of the issuer", "cluster", "config", "revert")
    KEY.publish(cluster)
    cluster.run("cluster", "config", "revert")
    Sasl(cluster.servers).log_in(usual)
