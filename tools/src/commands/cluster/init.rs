//! `tidelog cluster init`: prepares a cluster of several machines in the administrator's directory.
//!
//! 1. It creates two authorities: one for nodes and native clients, one for Kafka clients and browsers.
//! 2. It writes the administrator's certificate, password, profile and Kafka settings.
//! 3. It writes one bundle for each machine (`super::bundle`), and at last the list of the hosts.
//!
//! It contacts no machine. The nodes found the cluster themselves, and its first catalogue has the user `admin`.
//!
//! Not here: what happens to a bundle on its machine (`super::install`).

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use clap::{ArgGroup, Args, ValueHint};
use serde::{Deserialize, Serialize};
use serde_json::json;
use tidelog_tls::{Authority, HostAuthority, scram};
use tidelog_wire::address::{Address, Host};
use tidelog_wire::cluster_name::ClusterName;
use tidelog_wire::fields::Field as _;
use tidelog_wire::ids::NodeId;
use tidelog_wire::zones::is_zone_name;

use super::bundle::{Bundle, FIRST_USERS, HOST_FILES, NODE_FILES};
use crate::commands::certs::{self, read_authority, write_authority, write_pair};
use crate::error::{CliError, Result};
use crate::files::{self, Access};
use crate::local::{JAVA_TIMEOUTS, PARTITIONER, TIMEOUTS};
use crate::master_keys;
use crate::output::Output;
use crate::profiles::{self, ADMIN_PORT, NATIVE_PORT, Profiles};

const PEERS_PORT: u16 = 7401;
const METRICS_PORT: u16 = 7404;
const KAFKA_PORT: u16 = 9092;
/// The name of the administrator's certificate and user.
const ADMIN: &str = "admin";
/// Most first hosts. More machines are added afterwards.
const HOSTS_MAX: usize = 15;
const HOSTS_FILE: &str = "hosts.toml";
const CA: &str = "ca";
const KAFKA_CA: &str = "kafka-ca";

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("machines").required(true).args(["hosts", "add"]))]
pub(crate) struct Init {
    /// The machines of a new cluster: host names or IP addresses that all nodes and clients can reach. The
    /// first is node 0. HOST@ZONE also names the zone of a machine.
    #[arg(long, value_name = "HOST[@ZONE],...", value_delimiter = ',', value_parser = machine)]
    hosts: Vec<Machine>,
    /// Writes the bundle of one more machine for the cluster in DIR.
    #[arg(long, value_name = "HOST[@ZONE]", value_parser = machine, conflicts_with_all = ["name", "listen"])]
    add: Option<Machine>,
    /// Directory for the bundles and the administrator's files. Keep it secret, and keep a copy.
    #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath)]
    dir: PathBuf,
    /// Name of the cluster, and of the profile that the command adds and selects. Default: the name of DIR.
    #[arg(long, value_name = "NAME")]
    name: Option<String>,
    /// IP address that the nodes listen on. Default: 0.0.0.0, or :: if a host is an IPv6 address.
    #[arg(long, value_name = "IP")]
    listen: Option<IpAddr>,
    /// The new cluster encrypts all records at rest. Each bundle gets the master keys of DIR/master.keys, which the
    /// command creates if it is missing.
    #[arg(long, conflicts_with = "add")]
    encrypt: bool,
    /// As --encrypt, but each node runs this shell command to get its master keys. No bundle has them.
    #[arg(long, value_name = "COMMAND", value_parser = one_line)]
    key_command: Option<String>,
}

/// One machine. Its place in the list is the id of its node.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
struct Machine {
    host: Host,
    zone: Option<String>,
}

fn machine(text: &str) -> Result<Machine, &'static str> {
    let (host, zone) = text.split_once('@').map_or((text, None), |(host, zone)| (host, Some(zone)));
    let is_reachable = |host: &Host| !matches!(host, Host::Ip(ip) if ip.is_unspecified());
    let host = host
        .parse()
        .ok()
        .filter(is_reachable)
        .ok_or("expected a host name or an IP address, without a port")?;
    if zone.is_some_and(|zone| !is_zone_name(zone)) {
        return Err("expected a zone of 1 to 63 letters, digits, `-`, `_` and `.`");
    }
    Ok(Machine { host, zone: zone.map(str::to_owned) })
}

fn one_line(text: &str) -> Result<String, &'static str> {
    if text.trim().is_empty() || text.contains('\n') { Err("expected one line") } else { Ok(text.to_owned()) }
}

impl TryFrom<String> for Machine {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, &'static str> {
        machine(&text)
    }
}

impl From<Machine> for String {
    fn from(Machine { host, zone }: Machine) -> Self {
        zone.map_or_else(|| host.to_string(), |zone| format!("{host}@{zone}"))
    }
}

/// The file `hosts.toml`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Site {
    /// The first name of the cluster. It is not stored, because further machines join a cluster that has one.
    #[serde(skip)]
    name: Option<ClusterName>,
    listen: IpAddr,
    /// The zones of the first hosts.
    zones: BTreeSet<String>,
    hosts: Vec<Machine>,
    /// Whether the cluster has encrypted from its first record on.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    encrypt: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    key_command: Option<String>,
}

/// What signs the certificates of a bundle.
struct Authorities {
    nodes: Authority,
    hosts: HostAuthority,
}

pub(crate) fn run(init: Init, output: &Output) -> Result<()> {
    let dir = std::path::absolute(&init.dir).map_err(files::failed(&init.dir, "find it"))?;
    match init.add {
        Some(machine) => add(&dir, &machine, init.key_command, output),
        None => create(&dir, init, output),
    }
}

fn new_site(Init { hosts, listen, encrypt, key_command, .. }: Init) -> Result<Site> {
    if hosts.len() > HOSTS_MAX {
        let why =
            format!("{} hosts, and the limit is {HOSTS_MAX}: add the others later with --add", hosts.len());
        return Err(CliError::BadHosts { why });
    }

    let has_v6 = hosts.iter().any(|machine| matches!(machine.host, Host::Ip(IpAddr::V6(_))));
    let any = if has_v6 { Ipv6Addr::UNSPECIFIED.into() } else { Ipv4Addr::UNSPECIFIED.into() };
    let zones = hosts.iter().filter_map(|machine| machine.zone.clone()).collect();
    let encrypt = encrypt || key_command.is_some();
    let site = Site { name: None, listen: listen.unwrap_or(any), zones, hosts, encrypt, key_command };
    site.check().map(|()| site)
}

fn create(dir: &Path, init: Init, output: &Output) -> Result<()> {
    let name = init.name.clone();
    let mut site = new_site(init)?;
    let profile = dir.join("client.toml");
    let own = [CA, KAFKA_CA, "bundles", "client.toml", "kafka.properties"].map(|name| dir.join(name));
    if let Some(path) = own.into_iter().find(|path| files::exists(path)) {
        return Err(CliError::InitExists { path });
    }

    files::check_absent(
        ["admin.password", "kafka-java.properties", FIRST_USERS, HOSTS_FILE].map(|name| dir.join(name)),
    )?;
    let name = name.unwrap_or_else(|| dir.file_name().unwrap_or_default().to_string_lossy().into_owned());
    let mut profiles = Profiles::load()?;
    profiles.add(&name, &profile)?;
    site.name = Some(name.parse().map_err(|why| CliError::ProfileName { name: name.clone(), why })?);

    let has_keys = site.encrypt && site.key_command.is_none();
    if has_keys {
        master_keys::provide(dir)?;
    }

    let authorities = Authorities { nodes: certs::new_authority()?, hosts: HostAuthority::create()? };
    let Authorities { nodes, hosts } = &authorities;
    write_authority(&dir.join(CA), nodes.cert_pem(), nodes.key_pem())?;
    write_authority(&dir.join(KAFKA_CA), hosts.cert_pem(), hosts.key_pem())?;
    write_pair(&dir.join(CA), ADMIN, &nodes.issue_client(ADMIN)?)?;

    let password = format!("{:032x}", certs::random()?);
    files::replace(&dir.join("admin.password"), &format!("{password}\n"), Access::Owner)?;
    let mut keys = scram::user_keys(nodes.cluster(), ADMIN, &password);
    // Kafka's tools change one mechanism at a time. The old password would stay valid for a second one.
    keys.sha256 = None;

    let first_users = format!("{ADMIN} {}\n", STANDARD.encode(keys.to_bytes()));
    files::replace(&dir.join(FIRST_USERS), &first_users, Access::Owner)?;
    let paths = ["ca.pem".to_owned(), format!("{ADMIN}.pem"), format!("{ADMIN}.key")];
    let listed = site.hosts.iter().map(|machine| &machine.host);
    profiles::write_file(&profile, nodes.cluster(), paths.map(|name| Path::new(CA).join(name)), listed)?;
    write_kafka_settings(dir, &site, &password)?;

    let bundles = site.nodes().map(|(node, machine)| write_bundle(dir, &site, &authorities, node, machine));
    let bundles = bundles.collect::<Result<Vec<_>>>()?;
    site.write(dir)?;
    profiles.select(&name)?;
    profiles.save()?;

    let console =
        site.hosts.first().map(|first| format!("https://{}", Address::new(first.host.clone(), ADMIN_PORT)));
    let console = console.unwrap_or_default();
    let shown = dir.display();
    let text = format!(
        "cluster {}: wrote {} bundles, and selected the profile `{name}`\n\
         Kafka clients: {shown}/kafka.properties, or kafka-java.properties\n\
         console: {console}, user {ADMIN}, password in {shown}/admin.password\n\
         {shown} has the keys of the authorities{}: keep it secret, and keep a copy\n\n{}",
        nodes.cluster(),
        bundles.len(),
        if has_keys { ", and the master key that every restore needs" } else { "" },
        next_steps(site.hosts.iter().zip(&bundles)),
    );

    let cluster_id = nodes.cluster().to_string();
    let bundles: Vec<_> = bundles.iter().map(|path| path.display().to_string()).collect();
    output.show(
        &text,
        &json!({ "cluster_id": cluster_id, "profile": name, "bundles": bundles, "console": console }),
    );
    profiles.warn_if_overridden();
    Ok(())
}

fn add(dir: &Path, machine: &Machine, key_command: Option<String>, output: &Output) -> Result<()> {
    let path = dir.join(HOSTS_FILE);
    let _lock = files::lock_folder(dir)?;
    let text = files::read(&path)?;
    let parsed = toml::from_str::<Site>(&text);
    let mut site = parsed.map_err(|error| CliError::Layout { path, what: error.to_string() })?;
    site.hosts.push(machine.clone());
    site.key_command = key_command.or(site.key_command);
    site.check()?;

    let authorities = Authorities {
        nodes: read_authority(&dir.join(CA), Authority::load)?,
        hosts: read_authority(&dir.join(KAFKA_CA), HostAuthority::load)?,
    };
    let node = site.nodes().last().map(|(node, _)| node).unwrap_or_default();
    let bundle = write_bundle(dir, &site, &authorities, node, machine)?;
    site.write(dir)?;

    let zone = machine.zone.as_ref().filter(|zone| !site.zones.contains(*zone));
    let declare = zone.map(|zone| {
        format!("the first hosts have no zone {zone}; if it is new:\n  tidelog cluster zone add {zone}\n")
    });
    let steps = next_steps([(machine, &bundle)].into_iter());
    let text = format!("wrote the bundle of node {node}\n\n{}{steps}", declare.unwrap_or_default());
    output.show(&text, &json!({ "node": node, "bundles": [bundle.display().to_string()] }));
    Ok(())
}

fn next_steps<'a>(bundles: impl Iterator<Item = (&'a Machine, &'a PathBuf)>) -> String {
    let steps = bundles.map(|(Machine { host, .. }, bundle)| {
        let path = bundle.display().to_string();
        let path = shlex::try_quote(&path).unwrap_or_default();
        format!(
            "\n  ssh {host} sudo tidelog cluster install - < {path}\n  ssh {host} sudo systemctl enable --now tidelog"
        )
    });
    format!("next:{}", steps.collect::<String>())
}

impl Site {
    fn nodes(&self) -> impl Iterator<Item = (NodeId, &Machine)> {
        (0..).map(NodeId).zip(&self.hosts)
    }

    fn check(&self) -> Result<()> {
        let mut seen = BTreeSet::new();
        if let Some(twice) = self.hosts.iter().find(|machine| !seen.insert(&machine.host)) {
            let why =
                format!("{} is listed twice: each machine runs one node, and has one bundle", twice.host);
            return Err(CliError::BadHosts { why });
        }

        let has_zones = self.hosts.iter().any(|machine| machine.zone.is_some());
        match self.hosts.iter().find(|machine| machine.zone.is_none()).filter(|_| has_zones) {
            Some(Machine { host, .. }) => Err(CliError::BadHosts {
                why: format!("{host} has no zone, but others have: name one for all hosts or for none"),
            }),
            None => Ok(()),
        }
    }

    fn write(&self, dir: &Path) -> Result<()> {
        let head =
            "# Written by `tidelog cluster init`. The place of a host is the id of its node: remove none.\n";
        files::write_toml(&dir.join(HOSTS_FILE), head, self)
    }

    /// The configuration of one node. Names of hosts and zones need no escapes.
    fn config(&self, node: NodeId, Machine { host, zone }: &Machine) -> String {
        let peer = |(node, machine): (NodeId, &Machine)| {
            format!(
                "  {{ node = {node}, address = \"{}\" }},\n",
                Address::new(machine.host.clone(), PEERS_PORT)
            )
        };

        let peers: String = self.nodes().map(peer).collect();
        let zones = zone.as_ref().map(|zone| {
            let known: BTreeSet<_> = self.zones.iter().chain([zone]).collect();
            format!("zone = \"{zone}\"\nzones = {:?}\n", Vec::from_iter(known))
        });
        let zones = zones.unwrap_or_default();
        let name = self.name.as_ref().map(|name| format!("cluster_name = \"{name}\"\n")).unwrap_or_default();
        let ports = [NATIVE_PORT, PEERS_PORT, ADMIN_PORT, METRICS_PORT, KAFKA_PORT];
        let [native, peer, admin, metrics, kafka] = ports.map(|port| SocketAddr::new(self.listen, port));
        let [ca, cert, key] = NODE_FILES;
        let [host_cert, host_key] = HOST_FILES;

        format!(
            r#"# Written by `tidelog cluster init`. `tidelogd --print-config-reference` explains all keys.
node = {node}
data_dir = "/var/lib/tidelog/data"
advertise_host = "{host}"
{name}{zones}# An empty node founds a cluster only if all of these are empty. Otherwise it waits or joins.
peers = [
{peers}]

[listen]
native = "{native}"
peers = "{peer}"
admin = "{admin}"
metrics = "{metrics}"

[tls]
ca = "{ca}"
cert = "{cert}"
key = "{key}"

[kafka]
listen = "{kafka}"
security = "sasl_tls"
tls_cert = "{host_cert}"
tls_key = "{host_key}"

[admin]
tls_cert = "{host_cert}"
tls_key = "{host_key}"

[access]
admins = ["client:{ADMIN}", "user:{ADMIN}"]
admins_when_cut_off = false
first_users = "{FIRST_USERS}"
"#
        )
    }
}

/// Issues the certificates of one machine, and returns the path of its bundle.
fn write_bundle(
    dir: &Path,
    site: &Site,
    authorities: &Authorities,
    node: NodeId,
    machine: &Machine,
) -> Result<PathBuf> {
    let own = authorities.nodes.issue_node(node)?;
    let host = authorities.hosts.issue_server(std::slice::from_ref(&machine.host))?;
    let ca = files::read(&dir.join(CA).join("ca.pem"))?;
    let first_users = files::read(&dir.join(FIRST_USERS))?;
    let key_file = dir.join(master_keys::FILE);
    let table = master_keys::config_table;
    let (keys, encryption) = match &site.key_command {
        Some(command) => (None, table("key_command", command, site.encrypt)),
        None if site.encrypt || files::exists(&key_file) => {
            (Some(files::read(&key_file)?), table("key_file", master_keys::FILE, site.encrypt))
        }
        None => (None, String::new()),
    };

    let config = format!("{}{encryption}", site.config(node, machine));
    let bundle = Bundle::of([ca, own.cert, own.key, host.cert, host.key, first_users, config], keys);
    let folder = dir.join("bundles");
    files::create_folder(&folder)?;
    let path = folder.join(format!("{}.tar", machine.host));
    files::replace_bytes(&path, &bundle.pack().map_err(files::failed(&path, "pack it"))?, Access::Owner)?;
    Ok(path)
}

/// Writes the administrator's settings for librdkafka and for Java. Each refuses or ignores the keys of the other.
fn write_kafka_settings(dir: &Path, site: &Site, password: &str) -> Result<()> {
    let servers = site.hosts.iter().map(|machine| Address::new(machine.host.clone(), KAFKA_PORT).to_string());
    let shared = format!(
        "# Written by `tidelog cluster init`. This file has the password of the administrator.\n\
         bootstrap.servers={}\nsecurity.protocol=SASL_SSL\nsasl.mechanism=SCRAM-SHA-512\n",
        servers.collect::<Vec<_>>().join(",")
    );
    let ca = dir.join(KAFKA_CA).join("ca.pem");
    let ca = ca.display();
    let plain = format!(
        "{shared}{PARTITIONER}{TIMEOUTS}sasl.username={ADMIN}\nsasl.password={password}\nssl.ca.location={ca}\n"
    );

    files::replace(&dir.join("kafka.properties"), &plain, Access::Owner)?;
    let java = format!(
        "{shared}{JAVA_TIMEOUTS}sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required \
         username=\"{ADMIN}\" password=\"{password}\";\nssl.truststore.type=PEM\nssl.truststore.location={ca}\n"
    );
    files::replace(&dir.join("kafka-java.properties"), &java, Access::Owner)
}
