//! `tidelog certs authority`: replaces an authority while the cluster runs.
//!
//! | step | checks on every node | changes in the directory |
//! |---|---|---|
//! | `begin` | | `ca.pem` gets the new authority as its last one, with the key `ca-next.key` |
//! | `switch` | it trusts the new authority | `ca-next.key` replaces `ca.key`, so the new authority issues |
//! | `finish` | it and its clients present nothing of an old one | `ca.pem` keeps only the new one; `ca-before.pem` has all |
//! | `verify` | it trusts no old one | |
//!
//! The operator copies the files between two steps. A step writes only files that are safe to copy, because it has
//! seen what each running node uses. A node that does not answer stops it. The last write of a step is atomic, so
//! an interrupted step can be repeated.

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand, ValueHint};
use serde_json::json;
use tidelog_client::Profile;
use tidelog_tls::{Authorities, Authority, HostAuthority, PemFile};
use tidelog_wire::certificates::{CertificatePurpose, CertificateStatus, OwnCertificate};
use tidelog_wire::ids::{CertificateId, ClusterId};

use super::read_facts;
use super::status::{Answers, statuses};
use crate::error::{CliError, Result};
use crate::files::{self, Access};
use crate::online::{self, Timeouts};
use crate::output::{Output, json_name, printable};

const CA: &str = "ca.pem";
const NEXT_KEY: &str = "ca-next.key";
const BEFORE: &str = "ca-before.pem";
/// Most obstacles in an error.
const LISTED_MAX: usize = 50;

#[derive(Debug, Subcommand)]
pub(crate) enum Step {
    /// Step 1: creates the new authority, and adds it to ca.pem. Needs neither the old key nor the cluster.
    Begin(Folder),
    /// Step 2: checks that every node trusts the new authority. From then on, it issues the certificates.
    ///
    /// Its key replaces ca.key.
    Switch(Folder),
    /// Step 3: checks that no node and no connected client has a certificate of the old authority, and removes it
    /// from ca.pem.
    Finish {
        #[command(flatten)]
        folder: Folder,
        /// Continues although clients are connected with an old certificate. Their connections will end.
        #[arg(long)]
        disconnect_clients: bool,
    },
    /// Step 4: checks that no node trusts the old authority any more.
    Verify(Folder),
}

#[derive(Debug, Args)]
pub(crate) struct Folder {
    /// Directory with ca.pem: that of the cluster's authority, or of the authority for Kafka clients.
    #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath)]
    dir: PathBuf,
}

/// What a step demands of every node. The later goals include the checks of the nodes before them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Goal {
    NewTrusted,
    NodesReissued,
    ClientsReissued,
    OldDropped,
}

/// The authorities in a file. The last one replaces the others.
struct Replacement {
    text: String,
    all: Authorities,
    new: CertificateId,
    /// `None` for the authority of Kafka clients.
    cluster: Option<ClusterId>,
}

pub(super) async fn run(step: Step, profile: Option<&Path>, output: &Output) -> Result<()> {
    let (replacement, text) = match step {
        Step::Begin(Folder { dir }) => begin(&dir)?,
        Step::Switch(Folder { dir }) => switch(&dir, profile).await?,
        Step::Finish { folder, disconnect_clients } => {
            finish(&folder.dir, disconnect_clients, profile).await?
        }
        Step::Verify(Folder { dir }) => verify(&dir, profile).await?,
    };
    output.show(&text, &json!({ "authority": replacement.new, "next": text }));
    Ok(())
}

fn begin(dir: &Path) -> Result<(Replacement, String)> {
    let ca = dir.join(CA);
    let old = Replacement::read(&ca)?;
    if old.is_under_way() {
        let next = if files::exists(&dir.join(NEXT_KEY)) { "switch" } else { "finish" };
        return Err(wrong_step(dir, "ca.pem has several authorities, so a replacement is under way", next));
    }

    let (cert, key) = match old.cluster {
        Some(cluster) => Authority::create(cluster).map(|new| (new.cert_pem().to_owned(), new.key_pem()))?,
        None => HostAuthority::create().map(|new| (new.cert_pem().to_owned(), new.key_pem()))?,
    };
    files::replace(&dir.join(NEXT_KEY), &key, Access::Owner)?;
    files::replace(&ca, &format!("{}\n{cert}", old.text.trim_end()), Access::Public)?;

    let both = Replacement::read(&ca)?;
    let text = format!("created authority {}; {} has the old and the new one\n", both.new, ca.display());
    let text = text + &both.distribute(dir, "switch");
    Ok((both, text))
}

async fn switch(dir: &Path, profile: Option<&Path>) -> Result<(Replacement, String)> {
    let both = Replacement::under_way(dir)?;
    both.check(Goal::NewTrusted, "it is not safe to use the new authority yet", profile).await?;
    // The directory has no keys if other tools manage the authority.
    let next = dir.join(NEXT_KEY);
    let key = dir.join("ca.key");

    if files::exists(&next) {
        both.check_new_key(dir, &next)?;
        files::rename(&next, &key)?;
    } else if files::exists(&key) {
        both.check_new_key(dir, &key)?;
    }

    let text = format!(
        "every node is ready for authority {}, which issues the certificates from now on\n\
         next: make sure that every client has the current {CA}, which no node can see. Issue the certificates of all \
         nodes and clients again, and copy them. Then run `tidelog certs authority finish --dir {}`",
        both.new,
        dir.display()
    );
    Ok((both, text))
}

async fn finish(
    dir: &Path,
    disconnect_clients: bool,
    profile: Option<&Path>,
) -> Result<(Replacement, String)> {
    let both = Replacement::under_way(dir)?;
    if files::exists(&dir.join(NEXT_KEY)) {
        return Err(wrong_step(dir, "the old authority still issues the certificates", "switch"));
    }

    let goal = if disconnect_clients { Goal::NodesReissued } else { Goal::ClientsReissued };
    both.check(goal, "it is not safe to drop the old authority yet", profile).await?;
    files::replace(&dir.join(BEFORE), &both.text, Access::Public)?;
    files::replace(&dir.join(CA), &Authorities::last_pem(&both.text), Access::Public)?;
    let text = format!("no node needs the old authority; {} has only {}\n", dir.join(CA).display(), both.new);
    let text = text + &both.distribute(dir, "verify");
    Ok((both, text))
}

async fn verify(dir: &Path, profile: Option<&Path>) -> Result<(Replacement, String)> {
    if Replacement::read(&dir.join(CA))?.is_under_way() {
        return Err(wrong_step(dir, "ca.pem still has the old authority", "finish"));
    }
    if !files::exists(&dir.join(BEFORE)) {
        return Err(wrong_step(dir, "no authority was replaced here", "begin"));
    }

    let both = Replacement::read(&dir.join(BEFORE))?;
    both.check(Goal::OldDropped, "the replacement is not complete", profile).await?;
    let text = format!("no node trusts the old authority: {} has replaced it", both.new);
    Ok((both, text))
}

fn wrong_step(dir: &Path, found: &'static str, next: &'static str) -> CliError {
    CliError::WrongStep { dir: dir.to_owned(), found, next }
}

impl Replacement {
    fn read(path: &Path) -> Result<Self> {
        let text = files::read(path)?;
        let cluster = read_facts(path)?.member.map(|(_, cluster)| cluster);
        let all = Authorities::parse(&PemFile { path, text: &text })?;
        Ok(Self { new: all.ids().last().copied().unwrap_or_default(), text, all, cluster })
    }

    fn under_way(dir: &Path) -> Result<Self> {
        let found = Some(Self::read(&dir.join(CA))?).filter(Self::is_under_way);
        found.ok_or_else(|| {
            wrong_step(dir, "ca.pem has one authority, so no replacement is under way", "begin")
        })
    }

    /// Fails unless the file at `path` has the key of the new authority.
    fn check_new_key(&self, dir: &Path, path: &Path) -> Result<()> {
        let last = self.text.rfind("-----BEGIN").and_then(|start| self.text.get(start..)).unwrap_or_default();
        let ca = dir.join(CA);
        let text = files::read(path)?;
        let cert = PemFile { path: &ca, text: last };
        let key = PemFile { path, text: &text };
        match self.cluster {
            Some(_) => drop(Authority::load(&cert, &key)?),
            None => drop(HostAuthority::load(&cert, &key)?),
        }
        Ok(())
    }

    fn is_under_way(&self) -> bool {
        self.all.ids().len() > 1
    }

    fn is_old(&self, authority: CertificateId) -> bool {
        authority != self.new && self.all.contains(authority)
    }

    /// Tells the operator where the new ca.pem belongs.
    fn distribute(&self, dir: &Path, next: &str) -> String {
        let places = match self.cluster {
            Some(_) => "to `tls.ca` of every node, and to every client",
            None => "to every Kafka client, and to `kafka.tls_client_ca` of every node that has this key",
        };
        format!(
            "next: copy it {places}. Wait 30 s, or send the nodes SIGHUP. Then run `tidelog certs authority {next} --dir {}`",
            dir.display()
        )
    }

    /// Fails unless every member of the cluster answers, and has reached `goal`.
    async fn check(&self, goal: Goal, what: &'static str, profile: Option<&Path>) -> Result<()> {
        let mut obstacles =
            self.obstacles(goal, &statuses(&online::reach(profile, Timeouts::Work).await?).await?);
        let own = Profile::load(profile.ok_or(CliError::NoProfile)?)?.credentials.own();
        if self.cluster.is_some() {
            obstacles
                .extend(self.own_obstacles(goal, &own).map(|obstacle| format!("this profile {obstacle}")));
        }
        if obstacles.is_empty() {
            return Ok(());
        }

        if obstacles.len() > LISTED_MAX {
            let more = obstacles.split_off(LISTED_MAX).len();
            obstacles.push(format!("and {more} more"));
        }
        Err(CliError::StepNotSafe { what, obstacles: format!("\n  {}", obstacles.join("\n  ")) })
    }

    /// Everything in the answers of the members that contradicts `goal`, or leaves it open.
    fn obstacles(&self, goal: Goal, answers: &Answers<CertificateStatus>) -> Vec<String> {
        let mut found = Vec::new();
        if !answers.has_all_members {
            found.push("no majority confirms the list of nodes: see `tidelog health`".to_owned());
        }

        for (node, answer) in &answers.nodes {
            match answer {
                Ok(status) => {
                    let own = status.own.iter().flat_map(|own| self.own_obstacles(goal, own));
                    found.extend(own.map(|obstacle| format!("node {node} {obstacle}")));
                }
                Err(error) => {
                    found.push(format!("node {node} did not answer: start it, or remove it ({error})"));
                }
            }
        }

        let statuses = || answers.nodes.values().flatten();
        if !statuses().flat_map(|status| &status.own).any(|own| self.concerns(own)) {
            found.push("no node uses an authority in this directory: check --dir and the profile".to_owned());
        }

        for status in statuses().filter(|_| goal == Goal::ClientsReissued) {
            let node = status.node;
            for client in status.clients.iter().filter(|client| self.is_old(client.authority)) {
                found.push(format!(
                    "{} is connected to node {node} with an old certificate: restart it with a new one, or add \
                     --disconnect-clients",
                    printable(&client.holder)
                ));
            }
            if !status.is_complete {
                found.push(format!("node {node} has more clients than it lists: add --disconnect-clients"));
            }
        }
        found
    }

    /// Whether these authorities issue or check the certificates of such connections.
    fn concerns(&self, own: &OwnCertificate) -> bool {
        own.trusted.iter().any(|id| self.all.contains(*id)) || self.all.issuer_of(&own.chain).is_some()
    }

    /// What the holder of `own` lacks for `goal`.
    fn own_obstacles(&self, goal: Goal, own: &OwnCertificate) -> impl Iterator<Item = String> {
        // For Kafka, another authority may issue the certificates of the hosts, or those of the users.
        let is_required = self.cluster.is_some() && own.purpose == CertificatePurpose::Node;
        let trusts_old = own.trusted.iter().any(|id| self.is_old(*id));
        let lacks_new = (is_required || trusts_old) && !own.trusted.contains(&self.new);
        let presents_old = self.all.issuer_of(&own.chain).map_or(is_required, |issuer| issuer != self.new);
        let purpose = json_name(own.purpose);
        [
            lacks_new.then(|| format!("does not trust the new authority: give it the current {CA}")),
            (presents_old && goal >= Goal::NodesReissued).then(|| {
                format!("has no valid certificate of the new authority (purpose: {purpose}): issue one")
            }),
            (trusts_old && goal == Goal::OldDropped)
                .then(|| format!("still trusts the old authority: give it the current {CA}")),
        ]
        .into_iter()
        .flatten()
    }
}
