//! All configuration keys, each declared once.
//!
//! One line of the table below defines the name, type, default, rule and meaning of a key. Its
//! flag, variable, help text, row in the reference and field of [`Settings`] are generated from
//! that line.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use tidelog_messages::access::{AddressRange, Principal};
use tidelog_node::runtime::DiskFullPolicy;
use tidelog_wire::address::{self, Host};
use tidelog_wire::cluster_name::ClusterName;
use tidelog_wire::ids::NodeId;
use tidelog_wire::limits::{MEMORY_BYTES_MAX, MEMORY_BYTES_MIN};

use super::error::ConfigError;
use super::oidc::Issuer;
use super::rules::{
    ADDRESS, ADDRESS_RANGES, Bytes, CLUSTER_NAME, Choice, FilePath, HOST_NAMES, HTTP_URL, IP, ISSUER,
    JSON_POINTER, KEYS_URL, Millis, NODE_MAX, Number, ORIGIN_URL, OptionalRule, PRINCIPALS, Peers,
    PerListener, REACHED, REACHED_ADDRESS, Ratio, Rule, SHELL_COMMAND, STORE_URL, TEXT, TEXTS, USER,
    USER_PREFIX, YES_NO, ZONE, ZONES,
};
use super::sources::Text;
use crate::listeners::{ListenerMap, Security};

/// One key of the configuration.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Key {
    /// Its name. In a file, `table.name` is the key `name` in the table `[table]`.
    pub(crate) name: &'static str,
    /// Its default, as text.
    pub(crate) default: &'static str,
    /// Its meaning.
    pub(crate) doc: &'static str,
    /// Describes the allowed texts.
    pub(crate) allowed: fn() -> String,
    /// Whether its value needs no quotes in a file.
    pub(super) is_bare: fn() -> bool,
    /// Whether its value is a path.
    pub(super) is_path: fn() -> bool,
}

impl Key {
    /// Its flag, without the leading dashes.
    pub(crate) fn flag(&self) -> String {
        self.name.replace(['.', '_'], "-")
    }

    pub(crate) fn variable(&self) -> String {
        format!("{VARIABLE_PREFIX}{}", self.name.replace('.', "_").to_ascii_uppercase())
    }

    pub(crate) fn named(name: &str) -> Option<&'static Self> {
        KEYS.iter().find(|key| key.name == name)
    }
}

/// Most connections of one protocol, whatever the machine.
pub(crate) const CONNECTIONS_MAX: u64 = 100_000;

/// Prefix of all environment variables.
pub(super) const VARIABLE_PREFIX: &str = "TIDELOG_";

/// The form of the lines in the log of `tidelogd`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    /// Text for people.
    Text,
    /// One JSON object per line.
    Json,
}

macro_rules! settings {
    ($(
        #[doc = $doc:literal]
        $field:ident: $type:ty = $name:literal, $default:literal, $rule:expr;
    )+) => {
        /// The value of each key.
        #[derive(Clone, Debug, PartialEq, Eq)]
        #[non_exhaustive]
        pub struct Settings {
            $( #[doc = $doc] pub $field: $type, )+
            /// The tables `[oidc.issuers.NAME]`, by name.
            pub(crate) oidc_issuers: BTreeMap<String, Issuer>,
        }

        /// All keys, in the order of the reference.
        pub(crate) const KEYS: &[Key] = &[
            $( Key {
                name: $name,
                default: $default,
                doc: $doc,
                allowed: || $rule.allowed(),
                is_bare: || $rule.is_bare(),
                is_path: || $rule.is_path(),
            }, )+
        ];

        impl Settings {
            /// Parses the text of each key.
            pub(super) fn read(text: impl Fn(&str) -> Text) -> Result<Self, ConfigError> {
                Ok(Self {
                    $( $field: read_one($name, text($name), &$rule)?, )+
                    oidc_issuers: BTreeMap::new(),
                })
            }

            /// Returns each key of [`KEYS`] with its value as text.
            pub(crate) fn texts(&self) -> Vec<(&'static str, String)> {
                vec![ $( ($name, $rule.show(&self.$field)), )+ ]
            }
        }
    };
}

fn read_one<R: Rule>(key: &'static str, text: Text, rule: &R) -> Result<R::Value, ConfigError> {
    rule.parse(&text.text).ok_or_else(|| ConfigError::BadValue {
        key: key.into(),
        // The message reaches logs and the doctor's bundle, so it omits a key command, and the password of a URL.
        value: match text.text.rsplit_once('@') {
            _ if key == "encryption.key_command" => "…".to_owned(),
            Some((login, rest)) if login.contains(':') && !key.starts_with("access.") => format!("…@{rest}"),
            Some(_) | None => text.text,
        },
        origin: text.origin,
        allowed: rule.allowed(),
    })
}

settings! {
    #[doc = "Id of this node, from 0. It never changes for a data directory."]
    node: u64 = "node", "0", Number { min: 0, max: NODE_MAX };
    #[doc = "Directory for all data of this node. Only one process can use it at a time."]
    data_dir: PathBuf = "data_dir", "tidelog-data", FilePath;
    #[doc = "For one node in a container on a developer's machine. Kafka clients may connect without encryption and login, as with `kafka.allow_plaintext`. They get 127.0.0.1 as the node's host, unless `kafka.advertise` or `advertise_host` is set. Admin HTTP then listens on the same IP address as such a listener, with the same rights. Publish the ports on 127.0.0.1 only."]
    development: bool = "development", "false", YES_NO;
    #[doc = "IP address that the node listens on, with the ports derived from `base_port`."]
    host: IpAddr = "host", "127.0.0.1", IP;
    #[doc = "First port P of the cluster. Node i listens on P+10i for clients (UDP), P+10i+1 for other nodes (UDP) and P+10i+3 for admin HTTP (TCP). P+10i+2 is reserved for Kafka (TCP), see `kafka.listen`. 0 chooses four free consecutive ports."]
    base_port: u64 = "base_port", "7400", Number { min: 0, max: 65_530 };
    #[doc = "Address for native clients, instead of the one derived from `host` and `base_port`."]
    listen_native: Option<SocketAddr> = "listen.native", "", OptionalRule(ADDRESS);
    #[doc = "Address for other nodes, instead of the derived one."]
    listen_peers: Option<SocketAddr> = "listen.peers", "", OptionalRule(ADDRESS);
    #[doc = "Address for admin HTTP, instead of the derived one. It serves the console and the admin API. Any other address than a loopback address needs `admin.tls_cert`, and demands a login, except with `development`."]
    listen_admin: Option<SocketAddr> = "listen.admin", "", OptionalRule(ADDRESS);
    #[doc = "Further address with only `/healthz`, `/readyz` and `/metrics`, for probes and Prometheus. It has no encryption and no login, so everyone who reaches it sees the names of channels and consumer groups. Empty: none."]
    listen_metrics: Option<SocketAddr> = "listen.metrics", "", OptionalRule(ADDRESS);
    #[doc = "Address for Kafka clients (TCP). Empty: the node does not serve them. Port 0 stands for the port that is reserved for it, P+10i+2. Several listeners have names, for example for clients inside and outside of a container network: `inside=10.0.0.1:0,outside=0.0.0.0:9094`. Use the same names on all nodes."]
    kafka_listen: ListenerMap<SocketAddr> = "kafka.listen", "", PerListener(ADDRESS);
    #[doc = "Address that Kafka clients get for this node. A listener without one advertises the host that other clients get, with its own port."]
    kafka_advertise: ListenerMap<address::Address> = "kafka.advertise", "", PerListener(REACHED_ADDRESS);
    #[doc = "How Kafka clients connect. `plaintext`: without encryption and authentication, the default. `sasl_tls`: with TLS and a password. `tls`: with TLS and a client certificate. `sasl_plaintext`: with a password, but without encryption."]
    kafka_security: ListenerMap<Security> = "kafka.security", "", PerListener(Choice(Security::NAMES));
    #[doc = "Certificate for Kafka clients (PEM), followed by those of its intermediate authorities. It must name every advertised host. `tidelog certs kafka` issues one."]
    kafka_tls_cert: Option<PathBuf> = "kafka.tls_cert", "", OptionalRule(FilePath);
    #[doc = "Private key of that certificate (PEM)."]
    kafka_tls_key: Option<PathBuf> = "kafka.tls_key", "", OptionalRule(FilePath);
    #[doc = "Certificates of the authorities that issue certificates for Kafka users (PEM), for listeners with `tls`. The common name in a certificate is the name of the user."]
    kafka_tls_client_ca: Option<PathBuf> = "kafka.tls_client_ca", "", OptionalRule(FilePath);
    #[doc = "Whether a Kafka client creates a topic by asking for it."]
    kafka_auto_create: bool = "kafka.auto_create", "true", YES_NO;
    #[doc = "Partitions of a topic that a Kafka client creates by asking for it, or with the number -1. Use the same on every node."]
    kafka_default_partitions: u64 = "kafka.default_partitions", "4", Number { min: 1, max: 4096 };
    #[doc = "Fewest replicas of a topic that a Kafka client creates. A client that asks for fewer gets 3, or fewer until the cluster has three nodes. With 4 or 5, every such topic gets 5, and needs five nodes. Use the same on every node."]
    kafka_replicas_min: u64 = "kafka.replicas_min", "3", Number { min: 1, max: 5 };
    #[doc = "Hours until the offsets of a Kafka consumer group without members are deleted."]
    kafka_offsets_hours: u64 = "kafka.offsets_hours", "168", Number { min: 1, max: 1_000_000 };
    #[doc = "Longest `transaction.timeout.ms` of a Kafka producer. An abandoned transaction holds back the consumers of its partitions for its timeout. Use the same on every node."]
    kafka_transaction_timeout_ms_max: u64 = "kafka.transaction_timeout_max", "1h", Millis { min: 1_000, max: 576 * 3_600_000 };
    #[doc = "Allows Kafka clients of other machines to connect without encryption. With `plaintext`, everyone who reaches the port can read, write and delete all channels."]
    kafka_allow_plaintext: bool = "kafka.allow_plaintext", "false", YES_NO;
    #[doc = "Clients that may do everything. `client:NAME` is the holder of a client certificate, `user:NAME` logs in with a password, and `anonymous` does neither. All others need permissions: `tidelog acl`. Use the same list on every node."]
    access_admins: BTreeSet<Principal> = "access.admins", "anonymous,client:*", PRINCIPALS;
    #[doc = "Whether administrators can read and write records on a node that is cut off from the majority. Such a node cannot learn that their certificate was revoked. With `false` it only describes its state to them."]
    access_admins_when_cut_off: bool = "access.admins_when_cut_off", "true", YES_NO;
    #[doc = "File with the users that a new cluster begins with, and the keys of their passwords. `tidelog cluster init` writes it. It has no effect after the cluster was founded, or with `--bootstrap`."]
    access_first_users: Option<PathBuf> = "access.first_users", "", OptionalRule(FilePath);
    #[doc = "Whether this node creates the audit log if the cluster has none. Once the cluster has one, all nodes write to it, whatever this key says."]
    audit_create: bool = "audit.create", "true", YES_NO;
    #[doc = "OpenID Connect provider whose tokens log in Kafka clients and HTTP requests, exactly as in their claim `iss`. Without `oidc.jwks_url` and `oidc.jwks_file`, its discovery document names the keys. Tables `[oidc.issuers.NAME]` add further issuers. It is a cluster setting. Empty: no tokens."]
    oidc_issuer: Option<String> = "oidc.issuer", "", OptionalRule(ISSUER);
    #[doc = "Value that the claim `aud` of a token must have. `oidc.issuer` needs it."]
    oidc_audience: Option<String> = "oidc.audience", "", OptionalRule(TEXT);
    #[doc = "Claim with the name of the user. Choose one that people cannot change themselves."]
    oidc_user_claim: String = "oidc.user_claim", "sub", TEXT;
    #[doc = "Prefix for the user names in tokens, so that the provider cannot name a user of the cluster. The subject `shop` becomes `user:sso.shop`."]
    oidc_user_prefix: Option<String> = "oidc.user_prefix", "sso.", OptionalRule(USER_PREFIX);
    #[doc = "Claim in which a token has its roles. Each value becomes `role:NAME` in rules. Empty: no roles."]
    oidc_roles_claim: Option<String> = "oidc.roles_claim", "/groups", OptionalRule(JSON_POINTER);
    #[doc = "Prefix for the roles in tokens, so that no other issuer can name the same role."]
    oidc_role_prefix: Option<String> = "oidc.role_prefix", "", OptionalRule(USER_PREFIX);
    #[doc = "Address of the provider's public keys (JWKS). Empty: the discovery document names it."]
    oidc_jwks_url: Option<String> = "oidc.jwks_url", "", OptionalRule(KEYS_URL);
    #[doc = "File with the provider's public keys (JWKS), for a node that cannot reach it. A change needs no restart. Empty: the node fetches them."]
    oidc_jwks_file: Option<PathBuf> = "oidc.jwks_file", "", OptionalRule(FilePath);
    #[doc = "Certificates of the authorities that the node trusts for the provider (PEM). Empty: those of the operating system."]
    oidc_ca: Option<PathBuf> = "oidc.ca", "", OptionalRule(FilePath);
    #[doc = "Id of the console's client at the provider. Empty: the console accepts only passwords."]
    oidc_client_id: Option<String> = "oidc.console.client_id", "", OptionalRule(TEXT);
    #[doc = "File whose first line is the secret of that client. A new secret needs no restart. Empty: a public client."]
    oidc_secret_file: Option<PathBuf> = "oidc.console.secret_file", "", OptionalRule(FilePath);
    #[doc = "Address at which browsers reach the console of this node. At the provider, allow it with `/console/oidc` as a redirect URI."]
    oidc_console_url: Option<String> = "oidc.console.url", "", OptionalRule(ORIGIN_URL);
    #[doc = "Scopes that the console asks for, beside `openid`. Empty: those of `profile`, `email` and `groups` that the provider lists."]
    oidc_scopes: BTreeSet<String> = "oidc.console.scopes", "", TEXTS;
    #[doc = "Host names that admin HTTP accepts, for example behind a proxy. IP addresses, `localhost` and the names in `admin.tls_cert` need no entry. Requests for other names are rejected, so that no web page can read the answers."]
    admin_hosts: BTreeSet<String> = "admin.hosts", "", HOST_NAMES;
    #[doc = "Proxies whose header `X-Forwarded-For` names the client of an HTTP request. That address then counts for the limits of logins and for permissions. List only proxies that append to the header, because a listed machine can claim any address."]
    admin_trusted_proxies: BTreeSet<AddressRange> = "admin.trusted_proxies", "", ADDRESS_RANGES;
    #[doc = "Certificate for admin HTTP (PEM), followed by those of its intermediate authorities. With it, admin HTTP demands TLS. It may be the certificate for Kafka clients."]
    admin_tls_cert: Option<PathBuf> = "admin.tls_cert", "", OptionalRule(FilePath);
    #[doc = "Private key of that certificate (PEM)."]
    admin_tls_key: Option<PathBuf> = "admin.tls_key", "", OptionalRule(FilePath);
    #[doc = "Host name or IP address of this node that clients and other nodes get. Empty: the address that the node listens on, or, if that is `0.0.0.0` or `[::]`, the host of this node in `peers`. The ports do not change."]
    advertise_host: Option<Host> = "advertise_host", "", OptionalRule(REACHED);
    #[doc = "The nodes of the cluster, each with its address for other nodes. Host names are resolved for every connection attempt. The list may contain this node. Empty: a cluster of one node."]
    peers: BTreeMap<NodeId, address::Address> = "peers", "", Peers;
    #[doc = "Name that the cluster gets if it has none yet. The console and the command line show it. Only `tidelog cluster name` changes it later."]
    cluster_name: Option<ClusterName> = "cluster_name", "", OptionalRule(CLUSTER_NAME);
    #[doc = "Zone of this node, such as its rack or its availability zone. The cluster spreads the voters of each raft group over the zones, and Kafka clients see them as racks. It must be in `zones`. Empty: none."]
    zone: Option<String> = "zone", "", OptionalRule(ZONE);
    #[doc = "The zones of the cluster. A new cluster declares them. Later, a new zone also needs `tidelog cluster zone add`."]
    zones: BTreeSet<String> = "zones", "", ZONES;
    #[doc = "File that receives the addresses in use. Empty: `addresses.json` in the data directory."]
    addresses_file: Option<PathBuf> = "addresses_file", "", OptionalRule(FilePath);
    #[doc = "Certificate of the cluster's authority (PEM). Set all three `tls` keys or none."]
    tls_ca: Option<PathBuf> = "tls.ca", "", OptionalRule(FilePath);
    #[doc = "Certificate of this node (PEM), issued by the cluster's authority for its node id."]
    tls_cert: Option<PathBuf> = "tls.cert", "", OptionalRule(FilePath);
    #[doc = "Private key of that certificate (PEM)."]
    tls_key: Option<PathBuf> = "tls.key", "", OptionalRule(FilePath);
    #[doc = "Directory for the raft log, on a volume of its own. It must exist, and be empty at the first start. To change it later, use `tidelog cluster move-raft-log`. Empty: the raft log is in `data_dir`."]
    raft_dir: Option<PathBuf> = "raft.dir", "", OptionalRule(FilePath);
    #[doc = "Number of raft groups for records in a new cluster. The partitions are distributed among them. A cluster with more nodes than such groups creates further ones automatically."]
    data_groups: u64 = "raft.data_groups", "4", Number { min: 1, max: 1000 };
    #[doc = "Makes this node support no newer apply version than this, as if it were an older release. The apply version numbers the rules by which replicas apply raft entries. Set it on all nodes during an upgrade to keep a downgrade possible. Empty: the newest version of the release."]
    apply_version_max: Option<u64> = "raft.apply_version_max", "", OptionalRule(Number { min: 1, max: 65_535 });
    #[doc = "If one write has at least this many bytes of batches for a partition, they go only into its segment, and not also into the raft log. That halves their load on the disk. It applies to raft groups with several voters, because another node must supply a damaged batch. Empty: each batch is written twice."]
    write_ahead_bytes: Option<u64> = "raft.write_ahead_bytes", "256KiB", OptionalRule(Bytes { min: 1, max: 1 << 30 });
    #[doc = "Bytes of the raft log that a node fills with zeros in advance, so that its first syncs are as fast as later ones. A start with less than four times as much free space fills nothing. Lower it only for a short-lived node, such as that of a test."]
    prefill_bytes: u64 = "raft.prefill", "64MiB", Bytes { min: 0, max: 64 << 20 };
    #[doc = "Most raft groups that the node applies at the same time. If empty, half of the processors, from 1 to 16."]
    apply_threads: Option<u64> = "raft.apply_threads", "", OptionalRule(Number { min: 1, max: 256 });
    #[doc = "Length of a raft tick in milliseconds."]
    tick_ms: u64 = "raft.tick_ms", "25", Number { min: 5, max: 1_000 };
    #[doc = "Ticks between two heartbeats of a leader."]
    heartbeat_ticks: u64 = "raft.heartbeat_ticks", "2", Number { min: 1, max: 100 };
    #[doc = "Minimum election timeout in ticks. Slow disks, pauses and failed campaigns lengthen it for a while."]
    election_ticks_min: u64 = "raft.election_ticks_min", "10", Number { min: 2, max: 1_000 };
    #[doc = "Maximum election timeout in ticks. Each election draws a random timeout between the two. Both grow by the same factor."]
    election_ticks_max: u64 = "raft.election_ticks_max", "20", Number { min: 3, max: 2_000 };
    #[doc = "Seconds that this node waits after the start of another node before it returns leadership to that node. If nodes get a new IP address at each start, choose a longer time than clients cache host names. Use the same on every node."]
    leader_delay_seconds: u64 = "raft.leader_delay_seconds", "0", Number { min: 0, max: 3_600 };
    #[doc = "Bytes of entries that a raft group applies before it writes a checkpoint. Empty: 64MiB, and less if `limits.memory` is below 2GiB."]
    checkpoint_bytes: Option<u64> = "checkpoint.bytes", "", OptionalRule(Bytes { min: 64 << 10, max: 16 << 30 });
    #[doc = "Seconds until a raft group with newly applied entries writes a checkpoint."]
    checkpoint_seconds: u64 = "checkpoint.seconds", "30", Number { min: 1, max: 86_400 };
    #[doc = "Milliseconds between two passes of retention and compaction, and between two updates of the cluster's time."]
    maintenance_interval_ms: u64 = "maintenance.interval_ms", "5000", Number { min: 100, max: 60_000 };
    #[doc = "Days in which the node reads and verifies all of its data once, to find damage of the disk while other nodes still have the records. 0 switches this off."]
    scrub_days: u64 = "scrub.days", "14", Number { min: 0, max: 3_650 };
    #[doc = "Most bytes per second that a scrub reads. A scrub is the regular verification of all data of the node."]
    scrub_bandwidth: u64 = "scrub.bandwidth", "16MiB", Bytes { min: 64 << 10, max: 1 << 40 };
    #[doc = "Largest share of the time in which a scrub keeps the disk and one processor busy, in percent."]
    scrub_busy_percent: u64 = "scrub.busy_percent", "5", Number { min: 1, max: 100 };
    #[doc = "Size at which a segment is sealed, for channels that this node creates. Their settings can change it."]
    segment_bytes: u64 = "segment_bytes", "128MiB", Bytes { min: 64 << 10, max: 4 << 30 };
    #[doc = "Size of the reserve file that the node keeps on each of its disks, and frees when that disk is full. Checkpoints and deletions then need this space. With less than twice as much free space, the node refuses appends. Lower it only for a short-lived node, such as that of a test."]
    reserve_bytes: u64 = "disk_reserve", "32MiB", Bytes { min: 1 << 20, max: 32 << 20 };
    #[doc = "Object store for a copy of all segments and checkpoints, from which `tidelog restore` restores a lost cluster: `s3://BUCKET/FOLDER`, `az://CONTAINER/FOLDER`, `gs://BUCKET/FOLDER` or `file:///DIRECTORY`. Credentials come from the environment. It is a cluster setting. Empty: no archive."]
    archive_url: Option<String> = "archive.url", "", OptionalRule(STORE_URL);
    #[doc = "Minutes after which a segment ends, although it is not full, so that it gets into the archive. A restore may lack the records of this time."]
    archive_segment_minutes: u64 = "archive.segment_minutes", "60", Number { min: 1, max: 100_000 };
    #[doc = "Most bytes per second that this node copies into the archive. Empty: no limit."]
    archive_bandwidth: Option<u64> = "archive.bandwidth", "", OptionalRule(Bytes { min: 64 << 10, max: 1 << 40 });
    #[doc = "Most disk space for caching old records that clients read from the archive. Allow 4 MiB for each partition that a client replays. Less makes the downloads shorter."]
    archive_cache: u64 = "archive.cache", "1GiB", Bytes { min: 64 << 20, max: 1 << 40 };
    #[doc = "Hours between two restore drills: a node restores an archived segment and compares it with the log. 0: only after a failed read."]
    archive_drill_hours: u64 = "archive.drill_hours", "24", Number { min: 0, max: 8760 };
    #[doc = "Hours between two backups that the cluster takes by itself. 0: none."]
    archive_backup_hours: u64 = "archive.backup_hours", "0", Number { min: 0, max: 8760 };
    #[doc = "Hour of the day in UTC at which a scheduled backup is due. The others follow at their interval."]
    archive_backup_utc_hour: u64 = "archive.backup_utc_hour", "0", Number { min: 0, max: 23 };
    #[doc = "Days after which the cluster deletes a scheduled backup, but at least two intervals. 0: never."]
    archive_backup_keep_days: u64 = "archive.backup_keep_days", "7", Number { min: 0, max: 36_500 };
    #[doc = "Whether a scheduled backup checks only manifests and lengths of segments that were archived before. Otherwise it reads the whole archive back."]
    archive_backup_quick: bool = "archive.backup_quick", "false", YES_NO;
    #[doc = "What happens if the disks are full of records beyond the local limits of a channel, because the archive does not have them yet. `refuse`: the nodes refuse appends. `remove`: they remove these records for good, and report the gap. It is a cluster setting."]
    archive_when_disk_full: DiskFullPolicy = "archive.when_disk_full", "refuse", Choice(&[("refuse", DiskFullPolicy::Refuse), ("remove", DiskFullPolicy::Remove)]);
    #[doc = "File with the master keys for encryption at rest, one on each line. `tidelog keys generate` makes one. Keep it on another disk than the records. A change needs no restart. Empty: none."]
    encryption_key_file: Option<PathBuf> = "encryption.key_file", "", OptionalRule(FilePath);
    #[doc = "Command that prints the master keys, instead of that file. It runs at the start and after SIGHUP. Empty: none."]
    encryption_key_command: Option<String> = "encryption.key_command", "", OptionalRule(SHELL_COMMAND);
    #[doc = "Longest duration of that command in seconds."]
    encryption_key_command_seconds: u64 = "encryption.key_command_seconds", "30", Number { min: 1, max: 600 };
    #[doc = "Whether the cluster enables encryption by itself, with the first master key. A new cluster takes no record before that. One with plain records continues until all members have the key. Without it, run `tidelog keys enable`. Use the same on every node."]
    encryption_required: bool = "encryption.required", "false", YES_NO;
    #[doc = "Largest accepted record batch, for channels without the setting `max.message.bytes`. The default is Kafka's."]
    batch_bytes: u64 = "limits.batch_bytes", "1048588", Bytes { min: 1 << 10, max: 16 << 20 };
    #[doc = "Resident memory that the node plans with. All its budgets and the number of connections follow from it. Empty: three quarters of the container's limit, or of the machine's RAM."]
    memory: Option<u64> = "limits.memory", "", OptionalRule(Bytes { min: MEMORY_BYTES_MIN, max: MEMORY_BYTES_MAX });
    #[doc = "Most Kafka connections at a time, and most native ones. Further ones are refused. Empty: as many as `limits.memory` and the limit of open files allow."]
    connections: Option<u64> = "limits.connections", "", OptionalRule(Number { min: 1, max: CONNECTIONS_MAX });
    #[doc = "Most unanswered requests of one connection. The node reads no further request until one is answered."]
    in_flight: u64 = "limits.in_flight", "256", Number { min: 1, max: 10_000 };
    #[doc = "Most bytes of unanswered batches of one connection. The node reads no further request until one is answered. The large requests of all connections together may have 8 times as many bytes, and those of one principal 4 times. Empty: 32MiB for one connection, and the limit for all follows from `limits.memory`."]
    in_flight_bytes: Option<u64> = "limits.in_flight_bytes", "", OptionalRule(Bytes { min: 16 << 20, max: 1 << 30 });
    #[doc = "Most bytes of batches in the response to a fetch. A single larger batch is still served. Empty: 8MiB, and less if `limits.memory` is below 2GiB."]
    fetch_bytes: Option<u64> = "limits.fetch_bytes", "", OptionalRule(Bytes { min: 1 << 10, max: 16 << 20 });
    #[doc = "Longest wait of a fetch for new records, in milliseconds."]
    fetch_wait_ms: u64 = "limits.fetch_wait_ms", "30000", Number { min: 0, max: 600_000 };
    #[doc = "Longest wait of a write for its quorum, in milliseconds. Then the client learns that the outcome is unknown."]
    request_ms: u64 = "limits.request_ms", "10000", Number { min: 50, max: 600_000 };
    #[doc = "Longest duration of a graceful stop in seconds. Then the process exits anyway. No acknowledged record is lost."]
    stop_seconds: u64 = "stop_seconds", "20", Number { min: 1, max: 600 };
    #[doc = "Most channels, most consumer groups, and most subscriptions of share groups that have series of their own in the metrics of this node. The others share the label value `(other)`. Use the same on every node."]
    metrics_names_max: u64 = "metrics.names_max", "1000", Number { min: 0, max: 100_000 };
    #[doc = "Address of a Confluent-compatible schema registry, such as `http://127.0.0.1:8081`. With it, the node shows and searches records of Avro, Protobuf and JSON Schema as JSON. It is a cluster setting. Empty: none."]
    schemas_registry: Option<String> = "schemas.registry", "", OptionalRule(HTTP_URL);
    #[doc = "Certificates of the authorities that the node trusts for that registry (PEM). Empty: those of the operating system."]
    schemas_ca: Option<PathBuf> = "schemas.ca", "", OptionalRule(FilePath);
    #[doc = "User for the basic login at that registry. It only needs to read. Empty: no login."]
    schemas_user: Option<String> = "schemas.user", "", OptionalRule(USER);
    #[doc = "File whose first line is the password of that user. A new password needs no restart."]
    schemas_password_file: Option<PathBuf> = "schemas.password_file", "", OptionalRule(FilePath);
    #[doc = "Further addresses that `tidelog cluster config set` may give to `schemas.registry` or `oidc.issuer`, although the node then sends the password of the registry or the secret of the console there. The addresses in the node's own configuration need no entry."]
    secret_addresses: BTreeSet<String> = "secrets.addresses", "", TEXTS;
    #[doc = "Folder with a file `NAME.properties` for each source of a mirror: its addresses, TLS and login. Each node needs the files. A change needs no restart. Empty: `sources` beside the configuration file, or else in the data directory."]
    mirror_sources: Option<PathBuf> = "mirror.sources", "", OptionalRule(FilePath);
    #[doc = "Receiver for traces of sampled appends: the URL of OTLP over HTTP, such as `http://127.0.0.1:4318/v1/traces`. Needs a build with the feature `otlp`. Empty: no traces."]
    otlp_endpoint: Option<String> = "otlp.endpoint", "", OptionalRule(HTTP_URL);
    #[doc = "Share of the appends that get a trace."]
    otlp_sample_per_million: u64 = "otlp.sample_ratio", "0.001", Ratio;
    #[doc = "Format of log lines on standard error."]
    log_format: LogFormat = "logging.format", "text", Choice(&[("text", LogFormat::Text), ("json", LogFormat::Json)]);
    #[doc = "Least severe level that is logged."]
    log_level: tracing::Level = "logging.level", "info", Choice(&[("error", tracing::Level::ERROR), ("warn", tracing::Level::WARN), ("info", tracing::Level::INFO), ("debug", tracing::Level::DEBUG), ("trace", tracing::Level::TRACE)]);
}
