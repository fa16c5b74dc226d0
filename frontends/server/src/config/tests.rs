use std::collections::BTreeSet;
use std::ffi::OsString;

use proptest::prelude::*;

use super::keys::KEYS;
use super::reference::reference;
use super::rules::{Bytes, Millis, Number, Peers, Rule};
use super::*;
use crate::listeners::Security;

fn run(flags: &[&str], variables: &[(&str, &str)], file: &str) -> Result<Configuration, ConfigError> {
    let mut arguments: Vec<OsString> = flags.iter().map(OsString::from).collect();
    if !file.is_empty() {
        arguments.extend(["--config", "conf/node.toml"].map(OsString::from));
    }

    let variables = variables.iter().map(|(name, value)| (OsString::from(name), OsString::from(value)));
    match load(arguments.into_iter(), variables, |_| Ok(file.to_owned()))? {
        Invocation::Run { configuration, .. } => Ok(*configuration),
        other @ (Invocation::Maintenance(_) | Invocation::Check(_) | Invocation::Print(_)) => {
            panic!("no run: {other:?}")
        }
    }
}

fn message(result: Result<Configuration, ConfigError>) -> String {
    result.expect_err("must be rejected").to_string()
}

#[test]
fn the_defaults_are_consistent_and_describe_a_single_local_node() {
    let configuration = Configuration::from_layers(&[]).unwrap();
    assert!(configuration.is_bare());
    assert_eq!(configuration.endpoints().native, "127.0.0.1:7400".parse().unwrap());
    assert_eq!(configuration.endpoints().admin, "127.0.0.1:7403".parse().unwrap());
}

#[test]
fn a_flag_overrides_a_variable_and_a_variable_overrides_the_file() {
    let file = "base_port = 9000\nnode = 1\n[raft]\ndata_groups = 2\n";
    let variables = [("TIDELOG_BASE_PORT", "8000"), ("TIDELOG_NODE", "2")];
    let configuration = run(&["--base-port", "7000"], &variables, file).unwrap();
    assert_eq!(configuration.settings.base_port, 7000);
    assert_eq!(configuration.settings.node, 2);
    assert_eq!(configuration.settings.data_groups, 2);
    assert_eq!(configuration.settings.tick_ms, 25);
    assert_eq!(configuration.origin("base_port"), Origin::Flag("base-port".to_owned()));
    assert_eq!(configuration.origin("node"), Origin::Variable("TIDELOG_NODE".to_owned()));
    assert_eq!(
        configuration.origin("raft.data_groups"),
        Origin::File { path: "conf/node.toml".into(), line: 4 }
    );
    assert_eq!(configuration.origin("raft.tick_ms"), Origin::Default);
}

#[test]
fn a_misspelled_key_is_rejected_in_every_source_with_a_suggestion() {
    let text = message(run(&[], &[], "node = 0\n[raft]\ntikc_ms = 25\n"));
    assert!(text.starts_with("E2201 conf/node.toml line 3: unknown key `raft.tikc_ms`"), "{text}");
    assert!(text.contains("did you mean `raft.tick_ms`?"), "{text}");

    let text = message(run(&[], &[("TIDELOG_BASEPORT", "1")], ""));
    assert!(text.contains("unknown key `TIDELOG_BASEPORT`, did you mean `TIDELOG_BASE_PORT`?"), "{text}");

    let text = message(run(&["--base-prot", "1"], &[], ""));
    assert!(text.contains("--base-prot") && text.contains("--base-port"), "{text}");

    let text = message(run(&[], &[], "[quotas]\nbytes = 5\n"));
    assert!(text.contains("unknown key `quotas`;"), "no key is similar, so there is no suggestion: {text}");
}

/// Story: a Kubernetes service named `tidelog-client` prevented the start of every node in its
/// namespace. The nodes rejected the variables of the service as unknown keys.
#[test]
fn variables_of_kubernetes_services_are_ignored() {
    let variables = [
        ("TIDELOG_SERVICE_HOST", "10.0.0.1"),
        ("TIDELOG_PORT", "tcp://10.0.0.1:7400"),
        ("TIDELOG_PORT_7400_UDP_ADDR", "10.0.0.1"),
        ("TIDELOG_CLIENT_SERVICE_HOST", "10.0.0.1"),
        ("TIDELOG_CLIENT_SERVICE_PORT", "7400"),
        ("TIDELOG_CLIENT_SERVICE_PORT_NATIVE", "7400"),
        ("TIDELOG_CLIENT_PORT", "udp://10.0.0.1:7400"),
        ("TIDELOG_CLIENT_PORT_7400_UDP", "udp://10.0.0.1:7400"),
        ("TIDELOG_CLIENT_PORT_7400_UDP_PROTO", "udp"),
        ("TIDELOG_BASE_PORT", "tcp://10.0.0.1:7400"),
        ("TIDELOG_PROFILE", "client.toml"),
        ("PATH", "/bin"),
    ];

    assert_eq!(run(&[], &variables, "").unwrap().settings.base_port, 7400);
    for key in KEYS {
        let text = message(run(&[], &[(&key.variable(), "\0")], ""));
        assert!(text.contains(key.name), "{} has an effect: {text}", key.variable());
    }

    let text = message(run(&[], &[("TIDELOG_PORT", "8000")], ""));
    assert!(text.contains("unknown key `TIDELOG_PORT`"), "{text}");
}

#[test]
fn an_invalid_value_is_rejected_with_key_value_place_and_allowed_values() {
    let text = message(run(&[], &[], "\n[logging]\nformat = \"xml\"\n"));
    assert_eq!(
        text,
        "E2204 conf/node.toml line 3: key `logging.format` cannot be `xml`; allowed: one of text, json"
    );

    let text = message(run(&[], &[("TIDELOG_RAFT_DATA_GROUPS", "-1")], ""));
    assert_eq!(
        text,
        "E2204 environment variable TIDELOG_RAFT_DATA_GROUPS: key `raft.data_groups` cannot be `-1`; \
         allowed: a whole number from 1 to 1000"
    );

    let text = message(run(&["--limits-batch-bytes", "17MiB"], &[], ""));
    assert!(text.starts_with("E2204 flag --limits-batch-bytes: key `limits.batch_bytes` cannot be `17MiB`"));
    let text = message(run(&[], &[], "node = 1.5\n"));
    assert!(text.contains("key `node` cannot be `1.5`"), "{text}");
    let text = message(run(&[], &[], "peers = [{ node = 0, adress = \"127.0.0.1:1\" }]\n"));
    assert!(text.contains("key `peers`") && text.contains("adress"), "{text}");
}

/// Regression: the key allowed 1 GiB. A node creates its reserve only if twice as much is free, so it called an empty disk of
/// 1.5 GiB full.
#[test]
fn the_disk_reserve_can_only_be_lowered() {
    run(&["--disk-reserve", "1MiB"], &[], "").unwrap();
    let text = message(run(&["--disk-reserve", "1GiB"], &[], ""));
    assert!(text.starts_with("E2204") && text.contains("from 1MiB to 32MiB"), "{text}");
}

#[test]
fn a_file_that_is_not_toml_is_rejected_with_the_line() {
    let text = message(run(&[], &[], "node = 0\nbase_port = = 5\n"));
    assert!(text.starts_with("E2203 conf/node.toml line 2: not TOML"), "{text}");
}

#[test]
fn a_file_that_cannot_be_read_is_named() {
    let arguments = ["--config", "gone.toml"].map(OsString::from);
    let result =
        load(arguments.into_iter(), std::iter::empty(), |_| Err(io::Error::from(io::ErrorKind::NotFound)));
    let text = result.unwrap_err().to_string();
    assert!(text.starts_with("E2202 gone.toml: cannot read"), "{text}");
}

#[test]
fn paths_in_the_file_are_relative_to_the_file_and_paths_in_flags_are_not() {
    let configuration = run(&["--addresses-file", "a.json"], &[], "data_dir = \"data\"\n").unwrap();
    assert_eq!(configuration.settings.data_dir, PathBuf::from("conf/data"));
    assert_eq!(configuration.settings.addresses_file, Some(PathBuf::from("a.json")));
}

#[test]
fn peers_may_be_a_list_of_tables_a_list_of_texts_or_one_text() {
    let tls = "[tls]\nca = \"ca\"\ncert = \"c\"\nkey = \"k\"\n";
    let forms = [
        "[{ node = 0, address = \"127.0.0.1:7401\" }, { node = 1, address = \"127.0.0.1:7411\" }]",
        "[\"0=127.0.0.1:7401\", \"1=127.0.0.1:7411\"]",
        "\"0=127.0.0.1:7401, 1=127.0.0.1:7411\"",
    ];
    let read: Vec<_> = forms
        .iter()
        .map(|form| run(&[], &[], &format!("peers = {form}\n{tls}")).unwrap().settings.peers)
        .collect();
    assert_eq!(read[0].len(), 2);
    assert!(read.iter().all(|peers| *peers == read[0]));
}

#[test]
fn host_names_may_be_a_list_or_one_text_but_no_url() {
    let names = ["a.example".to_owned(), "b.example".to_owned()];
    for written in ["\"B.example, a.example\"", "[\"a.example\", \"b.example\"]"] {
        let configuration = run(&[], &[], &format!("[admin]\nhosts = {written}\n")).unwrap();
        assert!(configuration.settings.admin_hosts.iter().eq(&names), "{written}");
    }
    for wrong in ["http://a.example", "a.example:7403", "*"] {
        assert!(message(run(&["--admin-hosts", wrong], &[], "")).starts_with("E2204"), "{wrong}");
    }
}

#[test]
fn a_wrong_address_of_this_node_in_peers_is_rejected() {
    let tls = "[tls]\nca = \"ca\"\ncert = \"c\"\nkey = \"k\"\n";
    let text = message(run(&[], &[], &format!("peers = \"0=127.0.0.1:9999,1=127.0.0.1:7411\"\n{tls}")));
    assert!(
        text.contains("E2205") && text.contains("127.0.0.1:9999") && text.contains("127.0.0.1:7401"),
        "{text}"
    );
}

#[test]
fn admin_http_is_open_to_other_machines_only_with_a_certificate() {
    let open = ["--listen-admin", "0.0.0.0:7403", "--admin-tls-cert", "c"];
    assert!(message(run(&open[..2], &[], "")).contains("set admin.tls_cert and admin.tls_key"));
    assert!(message(run(&open, &[], "")).contains("key `admin.tls_key`"));
    let open = [&open[..], &["--admin-tls-key", "k"]].concat();
    assert!(message(run(&open, &[], "")).contains("key `advertise_host`"));
    let configuration = run(&[&open[..], &["--advertise-host", "a.example"]].concat(), &[], "").unwrap();
    assert_eq!(configuration.registered_admin(configuration.endpoints().admin), "https://a.example:7403");

    let probes =
        run(&["--listen-metrics", "0.0.0.0:7404", "--advertise-host", "a.example"], &[], "").unwrap();
    assert_eq!(probes.registered_admin(probes.endpoints().admin), "127.0.0.1:7403");
    assert!(
        message(run(&["--listen-metrics", "127.0.0.1:7403"], &[], "")).contains("also the admin address")
    );
}

#[test]
fn no_address_is_open_without_authentication() {
    let text = message(run(&["--host", "10.0.0.1"], &[], ""));
    assert!(text.starts_with("E2206 flag --host: key `host` would open 10.0.0.1:7400"), "{text}");

    let tls = ["--tls-ca", "ca", "--tls-cert", "c", "--tls-key", "k"];
    let text = message(run(&[&tls[..], &["--host", "10.0.0.1"]].concat(), &[], ""));
    assert!(text.contains("E2206") && text.contains("listen.admin"), "{text}");

    let admin = ["--host", "10.0.0.1", "--listen-admin", "127.0.0.1:7403"];
    let configuration = run(&[&tls[..], &admin].concat(), &[], "").unwrap();
    assert!(!configuration.is_bare());

    let text = message(run(&["--listen-admin", "0.0.0.0:1"], &[], ""));
    assert!(text.starts_with("E2206 flag --listen-admin"), "{text}");
}

#[test]
fn a_node_that_listens_on_every_interface_needs_an_advertised_host() {
    let flags = [
        "--tls-ca",
        "ca",
        "--tls-cert",
        "c",
        "--tls-key",
        "k",
        "--host",
        "0.0.0.0",
        "--listen-admin",
        "127.0.0.1:7403",
    ];

    let text = message(run(&flags, &[], ""));
    assert!(text.contains("key `advertise_host` cannot be ``"), "{text}");
    let configuration = run(&[&flags[..], &["--advertise-host", "10.0.0.9"]].concat(), &[], "").unwrap();
    assert_eq!(configuration.advertised(configuration.endpoints().native), "10.0.0.9:7400".parse().unwrap());
}

#[test]
fn kafka_clients_are_served_on_request_and_on_loopback_addresses() {
    assert!(Configuration::from_layers(&[]).unwrap().endpoints().kafka.is_empty());
    let own = run(&["--node", "1"], &[], "[kafka]\nlisten = \"127.0.0.1:0\"\nauto_create = false\n").unwrap();
    assert_eq!(own.endpoints().kafka.to_string(), "127.0.0.1:7412", "the reserved port");
    assert!(!own.settings.kafka_auto_create);

    let open = ["--kafka-listen", "10.0.0.9:9092"];
    assert!(message(run(&open, &[], "")).starts_with("E2206 flag --kafka-listen"));
    let allowed = [&open[..], &["--kafka-allow-plaintext", "true"]].concat();
    let allowed = run(&allowed, &[], "").unwrap();
    assert_eq!(allowed.advertised_kafka(&allowed.endpoints().kafka).to_string(), "10.0.0.9:9092");

    let everywhere = ["--kafka-listen", "0.0.0.0:9092", "--kafka-allow-plaintext", "true"];
    let text = message(run(&everywhere, &[], ""));
    assert!(text.contains("key `kafka.advertise` cannot be ``"), "{text}");
}

/// Clients inside and outside of a container network use different addresses of the same node.
#[test]
fn several_listeners_have_their_own_addresses_and_security() {
    let file = "[kafka]\nlisten = [\"inside=127.0.0.1:0\", \"outside=0.0.0.0:9094\"]\n\
                advertise = \"outside=kafka-0.example.com:9094\"\nsecurity = \"outside=sasl_tls\"\n";
    let text = message(run(&[], &[], file));
    assert!(
        text.contains("key `kafka.tls_cert` cannot be ``") && text.contains("outside=sasl_tls"),
        "{text}"
    );

    let files = format!("{file}tls_cert = \"k.pem\"\ntls_key = \"k.key\"\n");
    let both = run(&[], &[], &files).unwrap();
    let advertised = both.advertised_kafka(&both.endpoints().kafka);
    assert_eq!(advertised.to_string(), "inside=127.0.0.1:7402,outside=kafka-0.example.com:9094");
    let security = both.endpoints().kafka.map(|name, _| both.kafka_security(name));
    assert!(security.values().copied().eq([Security::Plaintext, Security::SaslTls]));

    for (flags, expected) in [
        (&["--kafka-security", "outside=plaintext"][..], "E2206"),
        (&["--kafka-security", "outside=sasl_plaintext"], "E2206"),
        (&["--kafka-security", "outside=tls"], "key `kafka.tls_client_ca` cannot be ``"),
        (&["--kafka-security", "outsid=tls"], "`kafka.listen` is `inside=127.0.0.1:0,outside=0.0.0.0:9094`"),
        (&["--kafka-security", "sasl_tls"], "a value for each listener"),
        (
            &["--kafka-listen", "inside=127.0.0.1:1,outside=127.0.0.1:1"],
            "two listeners would use 127.0.0.1:1",
        ),
    ] {
        let text = message(run(flags, &[], &files));
        assert!(text.contains(expected), "{flags:?}: {text}");
    }

    // The cluster stores the addresses of all listeners in one short text.
    let long = format!("outside={}:9094", ["a".repeat(60).as_str(); 4].join("."));
    let text = message(run(&["--kafka-advertise", &long], &[], &files));
    assert!(text.contains("the cluster stores 255"), "{text}");
}

/// Story: a restarted pod had another IP address, and the configuration accepted only IP addresses.
#[test]
fn host_names_are_allowed_for_all_addresses_that_other_machines_use() {
    let tls = ["--tls-ca", "ca", "--tls-cert", "c", "--tls-key", "k"];
    let everywhere = ["--host", "0.0.0.0", "--listen-admin", "127.0.0.1:7403"];
    let peers = ["--peers", "0=tidelog-0.tidelog:7401,1=tidelog-1.tidelog:7411,2=[::1]:7421"];
    let pod = run(&[&tls[..], &everywhere, &peers].concat(), &[], "").unwrap();
    assert_eq!(
        pod.advertised(pod.endpoints().native).to_string(),
        "tidelog-0.tidelog:7400",
        "as `peers` says"
    );

    let named = [&tls[..], &everywhere, &peers, &["--advertise-host", "db.example"]].concat();
    let pod = run(&named, &[], "").unwrap();
    assert_eq!(pod.advertised(pod.endpoints().peers).to_string(), "db.example:7401");

    let text = message(run(&[&tls[..], &["--peers", "0=localhost:7499,1=localhost:7411"]].concat(), &[], ""));
    assert!(text.contains("E2205") && text.contains("localhost:7499"), "{text}");
    for wrong in ["1=tidelog-1", "1=10.0.0.300:7411", "1=http://a:7411"] {
        let text = message(run(&["--peers", wrong], &[], ""));
        assert!(text.starts_with("E2204") && text.contains("a host name or an IP address"), "{text}");
    }
}

/// All pods of a stateful set listen on the same ports of any address, and have the same list of peers.
#[test]
fn the_variables_of_a_stateful_set_are_consistent() {
    let peers = [0, 1, 2].map(|node| format!("{node}=tidelog-{node}.tidelog.default.svc:7401")).join(",");
    let variables = [
        ("TIDELOG_NODE", "1"),
        ("TIDELOG_PEERS", peers.as_str()),
        ("TIDELOG_LISTEN_NATIVE", "0.0.0.0:7400"),
        ("TIDELOG_LISTEN_PEERS", "0.0.0.0:7401"),
        ("TIDELOG_LISTEN_ADMIN", "127.0.0.1:7403"),
        ("TIDELOG_LISTEN_METRICS", "0.0.0.0:7404"),
        ("TIDELOG_TLS_CA", "/tls/ca.pem"),
        ("TIDELOG_TLS_CERT", "/tls/node-1.pem"),
        ("TIDELOG_TLS_KEY", "/tls/node-1.key"),
    ];

    let pod = run(&[], &variables, "").unwrap();
    let told = |listening| pod.advertised(listening).to_string();
    assert_eq!(told(pod.endpoints().native), "tidelog-1.tidelog.default.svc:7400");
    assert_eq!(told(pod.endpoints().peers), "tidelog-1.tidelog.default.svc:7401");
    assert_eq!(pod.settings.peers.len(), 3);
}

#[test]
fn peers_without_certificates_and_incomplete_certificates_are_rejected() {
    let text = message(run(&["--peers", "1=127.0.0.1:7411"], &[], ""));
    assert!(text.contains("E2205") && text.contains("mutual TLS only"), "{text}");
    let text = message(run(&["--tls-ca", "ca", "--tls-key", "k"], &[], ""));
    assert!(text.contains("key `tls.cert` cannot be ``") && text.contains("`tls.ca` is given"), "{text}");
}

#[test]
fn a_full_raft_volume_cannot_remove_records() {
    let text = message(run(&["--raft-dir", "fast", "--archive-when-disk-full", "remove"], &[], ""));
    assert!(text.contains("key `archive.when_disk_full` cannot be `remove`"), "{text}");
}

#[test]
fn ports_above_65535_and_impossible_timings_are_rejected() {
    let text = message(run(&["--base-port", "65000", "--node", "60"], &[], ""));
    assert!(text.contains("key `base_port` cannot be `65000`") && text.contains("0 to 64932"), "{text}");
    let text = message(run(&["--raft-heartbeat-ticks", "12"], &[], ""));
    assert!(text.contains("raft.election_ticks_min"), "{text}");
    let text = message(run(&["--raft-election-ticks-max", "10"], &[], ""));
    assert!(text.contains("raft.election_ticks_max"), "{text}");
}

#[test]
fn the_printed_configuration_has_the_same_effect_as_the_original() {
    let flags =
        ["--node", "3", "--limits-batch-bytes", "3MiB", "--logging-format", "json", "--data-dir", "/d \"x\""];
    let first = run(&flags, &[], "").unwrap();
    let second = run(&[], &[], &first.effective()).unwrap();
    assert_eq!(first.settings, second.settings);

    let arguments = ["--check-config", "--node", "7"].map(OsString::from);
    let printed = load(arguments.into_iter(), std::iter::empty(), |_| Ok(String::new())).unwrap();
    let Invocation::Check(checked) = printed else { panic!("--check-config starts nothing") };
    let text = checked.effective();
    assert!(text.contains("node = 7 # flag --node\n"), "{text}");
}

#[test]
fn each_key_has_its_own_flag_and_variable_and_a_valid_default() {
    let flags: BTreeSet<_> = KEYS.iter().map(Key::flag).collect();
    let variables: BTreeSet<_> = KEYS.iter().map(Key::variable).collect();
    assert_eq!(flags.len(), KEYS.len());
    assert_eq!(variables.len(), KEYS.len());

    let defaults = Configuration::from_layers(&[]).unwrap().settings.texts();
    for (key, (name, text)) in KEYS.iter().zip(&defaults) {
        assert_eq!(
            (key.name, key.default),
            (*name, text.as_str()),
            "a default is written as the key prints it"
        );
    }
    sources::command().debug_assert();
}

#[test]
fn the_configuration_of_the_image_serves_plaintext_only_for_development() {
    let image = include_str!("../../../../packaging/container.toml");
    assert!(message(run(&[], &[], image)).starts_with("E2206"));

    let development = [("TIDELOG_DEVELOPMENT", "true")];
    let advertised = |flags: &[&str]| {
        let node = run(flags, &development, image).unwrap();
        assert!(node.is_bare());
        node.advertised_kafka(&node.endpoints().kafka).to_string()
    };
    assert_eq!(advertised(&[]), "127.0.0.1:9092");
    assert_eq!(advertised(&["--kafka-advertise", "127.0.0.1:19092"]), "127.0.0.1:19092");
    assert_eq!(advertised(&["--advertise-host", "tidelog"]), "tidelog:9092");

    // Others can join a node whose own `peers` are empty.
    let member = ["--tls-ca", "a", "--tls-cert", "c", "--tls-key", "k"];
    let text = message(run(&member, &development, image));
    assert!(text.starts_with("E2205") && text.contains("key `development`"), "{text}");
}

/// Regression: the image served HTTP and the console only on the container's own loopback address.
#[test]
fn in_development_admin_http_is_open_only_where_kafka_needs_no_login() {
    let image = include_str!("../../../../packaging/container.toml");
    let node = |flags: &[&str]| run(flags, &[("TIDELOG_DEVELOPMENT", "true")], image).unwrap();
    let admin = |flags: &[&str]| node(flags).endpoints().admin.to_string();
    assert_eq!(admin(&[]), "0.0.0.0:7403");
    assert_eq!(admin(&["--listen-admin", "0.0.0.0:8080"]), "0.0.0.0:8080");
    assert_eq!(admin(&["--kafka-listen", "127.0.0.1:9092"]), "127.0.0.1:7403");
    assert_eq!(admin(&["--kafka-security", "sasl_plaintext"]), "127.0.0.1:7403");
    assert_eq!(node(&[]).registered_admin(node(&[]).endpoints().admin), "127.0.0.1:7403");

    let trusted = run(&["--kafka-allow-plaintext", "true", "--advertise-host", "a.example"], &[], image);
    assert!(trusted.unwrap().endpoints().admin.ip().is_loopback());
}

#[test]
fn only_the_named_nodes_are_in_maintenance() {
    let node_2 = |nodes: &str| {
        let arguments = ["--node=2".to_owned(), format!("--maintenance={nodes}")].map(OsString::from);
        load(arguments.into_iter(), std::iter::empty(), |_| Ok(String::new()))
    };
    assert!(matches!(node_2("0,2"), Ok(Invocation::Maintenance(_))));
    assert!(matches!(node_2("0,12"), Ok(Invocation::Run { .. })));
    assert!(matches!(node_2(""), Ok(Invocation::Run { .. })));
    assert!(matches!(node_2("two"), Err(ConfigError::Usage(_))));
}

#[test]
fn the_reference_page_contains_the_generated_table() {
    let page = include_str!("../../../../docs/reference/configuration.md");
    assert!(
        page.contains(&reference()),
        "docs/reference/configuration.md must contain the output of `tidelogd --print-config-reference`"
    );
}

proptest! {
    #[test]
    fn no_file_makes_the_reader_panic(content in "[a-z_.=\\[\\]{}\"0-9 \n]{0,200}") {
        let _outcome = run(&[], &[], &content);
    }

    #[test]
    fn a_rule_parses_what_it_prints(number in 0u64..1 << 40, nodes in proptest::collection::btree_map(0u64..100, 1u16.., 0..5)) {
        let bytes = Bytes { min: 0, max: u64::MAX };
        prop_assert_eq!(bytes.parse(&bytes.show(&number)), Some(number));
        let time = Millis { min: 0, max: u64::MAX };
        for millis in [number, number * 1_000, number * 60_000] {
            prop_assert_eq!(time.parse(&time.show(&millis)), Some(millis));
        }

        let count = Number { min: 0, max: u64::MAX };
        prop_assert_eq!(count.parse(&count.show(&number)), Some(number));
        let peers: BTreeMap<_, _> = nodes
            .into_iter()
            .map(|(node, port)| (NodeId(node), SocketAddr::from(([127, 0, 0, 1], port)).into()))
            .collect();
        prop_assert_eq!(Peers.parse(&Peers.show(&peers)), Some(peers));
    }

    #[test]
    fn no_value_makes_a_rule_panic(text in ".{0,40}", which in 0usize..KEYS.len()) {
        let flag = format!("--{}", KEYS[which].flag());
        let _outcome = run(&[&flag, &text], &[], "");
    }
}

#[test]
fn the_login_at_a_schema_registry_is_complete_and_no_error_shows_its_password() {
    let refusal = |flags: &[&str]| message(run(flags, &[], ""));
    let in_url = refusal(&["--schemas-registry", "https://me:secret@host"]);
    assert!(in_url.starts_with("E2204") && !in_url.contains("secret"), "{in_url}");
    assert!(refusal(&["--schemas-user", "me"]).contains("schemas.password_file"));
    assert!(refusal(&["--schemas-registry", "http://host", "--schemas-ca", "ca.pem"]).contains("https://"));
}

#[test]
fn a_sample_ratio_is_a_decimal_number_and_traces_need_their_feature() {
    let ratio = |text: &str| run(&[], &[], &format!("[otlp]\nsample_ratio = {text}\n")).ok();
    let millionths = ["0", "0.000001", "0.25", "1.0", "1.1", "0.0000001", "1e-3", "-0.5"]
        .map(|text| ratio(text).map(|configuration| configuration.settings.otlp_sample_per_million));
    assert_eq!(millionths, [Some(0), Some(1), Some(250_000), Some(1_000_000), None, None, None, None]);
    let refusal = run(&["--otlp-endpoint", "http://127.0.0.1:4318/v1/traces"], &[], "").err();
    let names_feature = refusal.map(|error| error.to_string().contains("--features otlp"));
    assert_eq!(names_feature, (!cfg!(feature = "otlp")).then_some(true));
    assert!(message(run(&["--otlp-endpoint", "http://me:secret@host"], &[], "")).starts_with("E2204"));
}

#[test]
fn a_misspelled_zone_is_rejected_with_the_nearest_declared_one() {
    let file = "zones = [\"paris\", \"frankfurt\"]\n";
    assert_eq!(run(&["--zone", "paris"], &[], file).unwrap().settings.zone.as_deref(), Some("paris"));
    let text = message(run(&[], &[("TIDELOG_ZONE", "frankfrut")], file));
    assert!(text.contains("TIDELOG_ZONE") && text.contains("did you mean `frankfurt`?"), "{text}");
    assert!(message(run(&["--zone", "paris"], &[], "")).contains("no zone is declared"));
}

/// A pod gets an empty variable if it lacks the label with its zone.
#[test]
fn a_node_with_declared_zones_must_be_in_one() {
    let text = message(run(&["--zones", "paris"], &[("TIDELOG_ZONE", "")], ""));
    assert!(text.starts_with("E2205") && text.contains("`zones` declares zones"), "{text}");
}

const TWO_ISSUERS: &str = r#"
[oidc]
issuer = "https://login.example.com"
audience = "tidelog"
user_claim = "email"

[oidc.issuers.pods]
issuer = "kubernetes/serviceaccount"
audience = "broker"
jwks_file = "pods.json"
"#;

#[test]
fn a_further_issuer_has_its_own_values_and_prefixes_also_when_it_is_printed_or_overridden() {
    let configuration = run(&[], &[], TWO_ISSUERS).unwrap();
    let [first, pods] = <[Issuer; 2]>::try_from(configuration.settings.issuers()).unwrap();
    assert_eq!([first.user_prefix, first.role_prefix, first.user_claim], ["sso.", "", "email"]);
    assert_eq!([pods.user_prefix, pods.role_prefix, pods.user_claim], ["pods.", "pods.", "sub"]);
    assert_eq!(pods.jwks_file, Some("conf/pods.json".into()));

    let absolute = run(&["--data-dir", "/d"], &[], &TWO_ISSUERS.replace("pods.json", "/pods.json")).unwrap();
    assert_eq!(run(&[], &[], &absolute.effective()).unwrap().settings, absolute.settings);

    let keys = [("oidc.issuers.pods.audience".to_owned(), "other".to_owned())];
    let overridden = Configuration::with_keys(Some(&configuration), &keys).unwrap();
    let pods = overridden.settings.issuers().pop().unwrap();
    assert_eq!([pods.iss, pods.audience], ["kubernetes/serviceaccount", "other"]);
}

#[test]
fn issuers_that_overlap_or_have_unsafe_keys_are_rejected_with_their_own_key() {
    let file = "jwks_file = \"pods.json\"";
    let more = |line: &str| format!("{file}\n{line}");
    for (old, new, expected) in [
        ("kubernetes/serviceaccount", "https://login.example.com".to_owned(), "it equals `oidc.issuer`"),
        ("issuers.pods", "issuers.sso".to_owned(), "key `oidc.issuers.sso.user_prefix` cannot be `sso.`"),
        (file, more("role_prefix = ''"), "it equals `oidc.role_prefix`"),
        (file, String::new(), "line 8: key `oidc.issuers.pods.issuer`"),
        (file, "jwks_url = 'http://keys'".to_owned(), "line 10: key `oidc.issuers.pods.jwks_url`"),
        (file, more("jwks_url = 'https://keys'"), "only one of the two"),
        ("audience = \"broker\"", String::new(), "key `oidc.issuers.pods.audience`"),
        (file, more("audiance = 'a'"), "did you mean `oidc.issuers.pods.audience`?"),
        (file, more("console.client_id = 'a'"), "unknown key `oidc.issuers.pods.console`"),
        ("issuers.pods", "issuers.'a/b'".to_owned(), "key `oidc.issuers` cannot be `a/b`"),
        ("kubernetes/serviceaccount", "https://a:secret@b".to_owned(), "cannot be `…@b`"),
    ] {
        let text = message(run(&[], &[], &TWO_ISSUERS.replace(old, &new)));
        assert!(text.contains(expected), "{text}");
    }
}

/// Regression: the access tokens of AD FS name an issuer that begins with `http://`. The node refused to start with it, although
/// it had the keys in a file, and would never have called that address.
#[test]
fn an_issuer_is_only_a_name_unless_the_node_calls_it() {
    let issuer =
        ["--oidc-issuer", "http://adfs.example.com/adfs/services/trust", "--oidc-audience", "tidelog"];
    let with = |flags: &[&str]| run(&[issuer.as_slice(), flags].concat(), &[], "");
    with(&["--oidc-jwks-file", "keys.json"]).unwrap();
    with(&["--oidc-jwks-url", "https://adfs.example.com/adfs/discovery/keys?appid=1"]).unwrap();

    assert!(message(with(&[])).contains("so the node calls it"));
    let console =
        ["--oidc-jwks-file", "k", "--oidc-console-client-id", "c", "--oidc-console-url", "https://b"];
    assert!(message(with(&console)).contains("the console needs"));
}
