//! `tidelog certs`: creates certificate authorities and issues certificates, as files.
//!
//! `tidelog_tls` defines their contents. The commands that need a running cluster have their own files:
//! `revocations`, `status`, and `replacement` for the steps that replace an authority.

mod replacement;
mod revocations;
mod status;

use std::path::{Path, PathBuf};

use clap::{ArgGroup, Args, Subcommand, ValueHint};
use jiff::Timestamp;
use rustix::rand::{GetRandomFlags, getrandom};
use serde_json::{Value, json};
use tidelog_messages::access::Principal;
use tidelog_tls::{Authority, CertificateFacts, HostAuthority, PemFile, PemPair};
use tidelog_wire::address::Host;
use tidelog_wire::ids::{CertificateId, ClusterId, NodeId, TimestampMs};

use crate::error::{CliError, Result};
use crate::files::{self, Access};
use crate::online::{self, Timeouts};
use crate::output::{Output, with};
use crate::values::client_name;

/// Name of the client certificate that `tidelog up` issues.
const CLIENT: &str = "client";

#[derive(Debug, Subcommand)]
pub(crate) enum Certs {
    /// Creates the certificate authority (CA) of a new cluster, and with it the cluster's id.
    Create {
        /// Directory for ca.pem and ca.key. Anyone with ca.key can create nodes of the cluster, so
        /// do not store it on nodes.
        #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath)]
        dir: PathBuf,
    },
    /// Issues a certificate for a node or a client.
    Issue(CertsIssue),
    /// Issues a certificate that a node shows to Kafka clients, or a certificate for a Kafka user.
    ///
    /// Kafka clients compare the name in a certificate with the host that they connect to. So these
    /// certificates need an authority of their own. The first use creates it in DIR: give ca.pem to
    /// all clients, and keep ca.key secret.
    Kafka(CertsKafka),
    /// Shows the certificates of all nodes and connected clients, and the authorities that each node trusts.
    Status,
    /// Revokes the certificate of a client, a Kafka user or a node. The nodes close its connections.
    ///
    /// A new certificate with the same name works. See docs/operations/certificates.md.
    Revoke(revocations::Revoke),
    /// Lists the revoked certificates.
    Revoked,
    /// Undoes a revocation.
    Reinstate {
        /// The id that `tidelog certs revoked` shows.
        id: CertificateId,
    },
    /// Replaces the authority of the cluster or of Kafka clients, while the cluster runs.
    #[command(subcommand)]
    Authority(replacement::Step),
}

impl Certs {
    /// Whether the command changes the cluster.
    pub(crate) const fn has_side_effects(&self) -> bool {
        matches!(self, Self::Revoke(_) | Self::Reinstate { .. })
    }
}

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("for").required(true).args(["node", "client"]))]
pub(crate) struct CertsIssue {
    /// Directory with ca.pem and ca.key. The command writes the new files there too.
    #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath)]
    pub(crate) dir: PathBuf,
    /// Issues the certificate of this node: node-I.pem and node-I.key.
    #[arg(long, value_name = "I")]
    pub(crate) node: Option<u64>,
    /// Issues the certificate of a client with this name (a-z, 0-9 and inner hyphens): NAME.pem and
    /// NAME.key.
    #[arg(long, value_name = "NAME", value_parser = client_name)]
    pub(crate) client: Option<String>,
    /// Days until the certificate expires. By default it never expires. A running node loads new
    /// files within 30 s, or at once on SIGHUP.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=36_500))]
    pub(crate) days: Option<u32>,
}

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("holder").required(true).args(["hosts", "user"]))]
pub(crate) struct CertsKafka {
    /// Directory of the authority for Kafka clients. The command writes the new files there too.
    #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath)]
    dir: PathBuf,
    /// Issues the certificate of a node whose `kafka.advertise` has this host name or IP address:
    /// HOST.pem and HOST.key. Repeat it for all hosts that the certificate is to be valid for.
    #[arg(long = "host", value_name = "HOST")]
    hosts: Vec<Host>,
    /// Issues the certificate of a user, who then needs no password: user-NAME.pem and user-NAME.key.
    #[arg(long, value_name = "NAME", value_parser = user_name)]
    user: Option<String>,
    /// Days until the certificate expires. By default it never expires.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=36_500))]
    days: Option<u32>,
}

/// The name becomes part of a file name.
fn user_name(text: &str) -> Result<String, &'static str> {
    if Principal::is_name(text) && !text.contains('/') {
        return Ok(text.to_owned());
    }
    Err("expected visible ASCII characters except `*`, `,` and `/`")
}

pub(crate) async fn run(certs: Certs, profile: Option<&Path>, output: &Output) -> Result<()> {
    let client = || online::reach(profile, Timeouts::Work);
    match certs {
        Certs::Create { dir } => {
            let ca = dir.join("ca.pem");
            if files::exists(&ca) {
                return Err(CliError::AuthorityExists { path: ca });
            }
            files::check_absent([dir.join("ca.key")])?;
            let authority = new_authority()?;
            write_authority(&dir, authority.cert_pem(), authority.key_pem())?;
            let (text, json) = wrote(&ca, &dir.join("ca.key"), None)?;
            show_for_cluster(authority.cluster(), &text, json, output);
        }
        Certs::Issue(asked) => issue(asked, output)?,
        Certs::Kafka(asked) => {
            let (cert, key, expires) = issue_for_kafka(&asked)?;
            let (text, json) = wrote(&cert, &key, expires)?;
            let ca = asked.dir.join("ca.pem").display().to_string();
            output.show(&format!("{text}; clients trust it with {ca}"), &with(json, "ca", ca.as_str()));
        }
        Certs::Status => status::run(&client().await?, output).await?,
        Certs::Revoke(asked) => revocations::revoke(asked, &client().await?, output).await?,
        Certs::Revoked => revocations::list(&client().await?, output).await?,
        Certs::Reinstate { id } => revocations::reinstate(id, &client().await?, output).await?,
        Certs::Authority(step) => replacement::run(step, profile, output).await?,
    }
    Ok(())
}

fn issue(CertsIssue { dir, node, client, days }: CertsIssue, output: &Output) -> Result<()> {
    let expires = days.map(in_days);
    let authority = read_authority(&dir, Authority::load)?;
    let authority = match expires {
        Some(end) => authority.expiring(TimestampMs(end.as_millisecond())),
        None => authority,
    };
    let (name, pair) = match (node, client) {
        (Some(node), _) => (format!("node-{node}"), authority.issue_node(NodeId(node))?),
        (None, client) => {
            let name = client.unwrap_or_else(|| CLIENT.to_owned());
            let pair = authority.issue_client(&name)?;
            (name, pair)
        }
    };

    make_way(&dir, &name, &pair)?;
    note_replaced(&dir, &name);
    let (cert, key) = write_pair(&dir, &name, &pair)?;
    let (text, json) = wrote(&cert, &key, expires)?;
    show_for_cluster(authority.cluster(), &text, json, output);
    Ok(())
}

/// A new pair replaces only one of the same holder. Other files get a new name, because the doctor heals a broken pair with
/// a new one. The files of the authority stay, although a host may be called `ca`.
fn make_way(folder: &Path, name: &str, new: &PemPair) -> Result<()> {
    let cert = folder.join(format!("{name}.pem"));
    let key = folder.join(format!("{name}.key"));
    if matches!(name, "ca" | "ca-next" | "ca-before") {
        return files::check_absent([cert, key]);
    }

    let holder = |facts: CertificateFacts| (facts.member, facts.common_name);
    let new = holder(CertificateFacts::read(&PemFile { path: &cert, text: &new.cert })?);
    if read_facts(&cert).is_ok_and(|old| holder(old) == new) {
        return Ok(());
    }

    for path in [cert, key] {
        if let Some(kept) = files::move_away(&path)? {
            crate::output::warn(&format!("kept the earlier {} as {}", path.display(), kept.display()));
        }
    }
    Ok(())
}

/// The file that a new certificate replaces may be the last place with the id of the old one.
fn note_replaced(folder: &Path, name: &str) {
    if let Ok(CertificateFacts { id, .. }) = read_facts(&folder.join(format!("{name}.pem"))) {
        crate::output::warn(&format!(
            "the earlier certificate in {name}.pem stays valid: to end that, run `tidelog certs revoke {id}`"
        ));
    }
}

fn read_facts(path: &Path) -> Result<CertificateFacts> {
    Ok(CertificateFacts::read(&PemFile { path, text: &files::read(path)? })?)
}

fn show_for_cluster(cluster: ClusterId, text: &str, json: Value, output: &Output) {
    output.show(&format!("cluster {cluster}: {text}"), &with(json, "cluster_id", cluster.to_string()));
}

/// Describes a new certificate, which may expire, as text and as JSON.
fn wrote(cert: &Path, key: &Path, expires: Option<Timestamp>) -> Result<(String, Value)> {
    let id = read_facts(cert)?.id;
    let [cert, key] = [cert, key].map(|path| path.display().to_string());
    let expires = expires.map(|end| end.to_string());
    let valid = expires.as_ref().map(|end| format!(", valid until {end}")).unwrap_or_default();
    let text = format!("wrote {cert} and {key}, id {id}{valid}");
    Ok((text, json!({ "cert": cert, "key": key, "id": id, "expires": expires })))
}

/// Returns the paths of the new certificate and its key, and when it expires.
fn issue_for_kafka(asked: &CertsKafka) -> Result<(PathBuf, PathBuf, Option<Timestamp>)> {
    let dir = &asked.dir;
    let authority = if files::exists(&dir.join("ca.pem")) {
        read_authority(dir, HostAuthority::load)?
    } else {
        files::check_absent([dir.join("ca.key")])?;
        let authority = HostAuthority::create()?;
        write_authority(dir, authority.cert_pem(), authority.key_pem())?;
        authority
    };

    let expires = asked.days.map(in_days);
    let authority = match expires {
        Some(end) => authority.expiring(TimestampMs(end.as_millisecond())),
        None => authority,
    };
    let (name, pair) = match (&asked.user, asked.hosts.first()) {
        (Some(user), _) => (format!("user-{user}"), authority.issue_user(user)?),
        (None, first) => {
            (first.map(Host::to_string).unwrap_or_default(), authority.issue_server(&asked.hosts)?)
        }
    };

    make_way(dir, &name, &pair)?;
    if asked.user.is_some() {
        note_replaced(dir, &name);
    }

    let (cert, key) = write_pair(dir, &name, &pair)?;
    Ok((cert, key, expires))
}

/// Issues the certificate of the nodes on `hosts` for Kafka clients. The first host is the name of its
/// file. Creates the authority in `folder` if there is none.
pub(crate) fn issue_for_hosts(folder: &Path, hosts: Vec<Host>) -> Result<()> {
    let asked = CertsKafka { dir: folder.to_owned(), hosts, user: None, days: None };
    issue_for_kafka(&asked).map(drop)
}

/// The time in `days` days, in full seconds.
fn in_days(days: u32) -> Timestamp {
    let now = Timestamp::now().as_second();
    // The command line allows at most 100 years.
    Timestamp::from_second(now.saturating_add(i64::from(days) * 86_400)).unwrap_or(Timestamp::MAX)
}

/// Writes `authority` into `folder`, and certificates for `nodes` nodes and one client.
///
/// Overwrites existing files. Call it only for a cluster whose nodes were never started.
pub(crate) fn make_cluster(folder: &Path, authority: &Authority, nodes: u64) -> Result<()> {
    write_authority(folder, authority.cert_pem(), authority.key_pem())?;
    for node in 0..nodes {
        write_pair(folder, &format!("node-{node}"), &authority.issue_node(NodeId(node))?)?;
    }
    write_pair(folder, CLIENT, &authority.issue_client(CLIENT)?).map(drop)
}

/// Issues a node's certificate from the authority in `ca`, into `folder`, and copies the
/// authority's certificate there. Keeps an existing certificate of the node.
pub(crate) fn issue_node(ca: &Path, folder: &Path, node: NodeId) -> Result<()> {
    let name = format!("node-{node}");
    if files::exists(&folder.join(format!("{name}.pem"))) {
        return Ok(());
    }

    let authority = read_authority(ca, Authority::load)?;
    files::create_folder(folder)?;
    if ca != folder {
        files::check_own(&folder.join("ca.pem"), |text| text == authority.cert_pem())?;
        files::replace(&folder.join("ca.pem"), authority.cert_pem(), Access::Public)?;
    }
    write_pair(folder, &name, &authority.issue_node(node)?).map(|_| ())
}

pub(crate) fn write_authority(folder: &Path, cert: &str, key: String) -> Result<()> {
    files::create_folder(folder)?;
    write_pair(folder, "ca", &PemPair { cert: cert.to_owned(), key }).map(drop)
}

pub(crate) fn read_authority<T>(
    folder: &Path,
    load: fn(&PemFile, &PemFile) -> tidelog_tls::Result<T>,
) -> Result<T> {
    let cert_path = folder.join("ca.pem");
    let key_path = folder.join("ca.key");
    let cert = files::read(&cert_path)?;
    let key = files::read(&key_path)?;
    Ok(load(&PemFile { path: &cert_path, text: &cert }, &PemFile { path: &key_path, text: &key })?)
}

pub(crate) fn write_pair(folder: &Path, name: &str, pair: &PemPair) -> Result<(PathBuf, PathBuf)> {
    let cert = folder.join(format!("{name}.pem"));
    let key = folder.join(format!("{name}.key"));
    files::replace(&key, &pair.key, Access::Owner)?;
    files::replace(&cert, &pair.cert, Access::Public)?;
    Ok((cert, key))
}

/// The authority of a cluster with a random id.
pub(crate) fn new_authority() -> Result<Authority> {
    Ok(Authority::create(ClusterId(random()?))?)
}

/// Random bits that are fit for a secret.
pub(crate) fn random() -> Result<u128> {
    let mut bytes = [0; 16];
    let filled = getrandom(&mut bytes, GetRandomFlags::empty())
        .map_err(|errno| CliError::Runtime { source: errno.into() })?;
    assert_eq!(filled, bytes.len(), "the kernel returns up to 256 random bytes at once");
    Ok(u128::from_ne_bytes(bytes))
}
