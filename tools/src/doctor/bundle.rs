//! `doctor --bundle`: one tar.gz file with what a maintainer needs.
//!
//! The bundle has only texts that this module chooses one by one. It never copies a folder, and reads neither
//! segments, raft logs, checkpoints, pieces in quarantine nor keys. Of a data directory it takes the listing and the
//! recovery reports. Every text passes `redaction`. What cannot be collected is listed in `missing.txt`.

use std::fmt::Display;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use flate2::Compression;
use flate2::write::GzEncoder;
use serde::Serialize;
use tidelog_client::Client;
use tidelog_engine::directory::raft_volume;
use tidelog_engine::storage::os::OsStorage;
use tidelog_messages::protocol::{EVENTS_PER_ANSWER_MAX, EventsRequest, Health, NodeHealth, Presence};

use super::cluster::ClusterExamination;
use super::configuration::{Settings, Start};
use super::redaction::Redaction;
use super::report::Report;
use super::{directory, machine};
use crate::error::Result;
use crate::local::Page;
use crate::output::Answer as _;
use crate::times::now;
use crate::{files, progress};

/// The folder in the archive.
const FOLDER: &str = "tidelog-bundle";
/// How much of the end of a log or a recovery report is taken.
const TAIL_BYTES: u64 = 1 << 20;

/// The files of a bundle.
#[derive(Debug, Default)]
pub(super) struct Contents {
    texts: Vec<(String, String)>,
    missing: Vec<String>,
}

fn json(value: &impl Serialize) -> Result<String, serde_json::Error> {
    serde_json::to_string_pretty(value)
}

impl Contents {
    fn add(&mut self, name: &str, text: Result<String, impl Display>) {
        match text {
            Ok(text) => self.texts.push((name.to_owned(), text)),
            Err(error) => self.missing.push(format!("{name}: {error}")),
        }
    }

    pub(super) async fn add_cluster(&mut self, seen: &ClusterExamination) {
        match &seen.answered {
            Some((client, health)) => {
                progress::during("asking the nodes", self.add_answers(client, health)).await;
            }
            None => self.missing.push("verdict, events, members and metrics: no node answers".to_owned()),
        }
        match &seen.layout {
            Some(layout) => {
                for node in layout.nodes() {
                    self.add_node_files(&format!("node-{node}"), &Start::of_local(layout, node));
                }
            }
            None => self.missing.push(
                "configurations, recovery reports and listings: run `tidelog doctor --config FILE --bundle FILE` on \
                 each machine, and add the log of its node"
                    .to_owned(),
            ),
        }
    }

    async fn add_answers(&mut self, client: &Client, health: &Health) {
        self.add("health.json", json(health));
        let newest = EventsRequest { after: None, count: EVENTS_PER_ANSWER_MAX, wait_ms: 0 };
        let events = client.admin().events(newest).await.map_err(|error| error.to_string());
        self.add("events.json", events.and_then(|page| json(&page).map_err(|error| error.to_string())));
        self.add("members.txt", client.admin().cluster().await.map(|members| format!("{members:#?}")));

        for NodeHealth { info, presence, .. } in &health.nodes {
            let node = info.node;
            if matches!(presence, Presence::Down { .. }) {
                self.missing.push(format!("node-{node}: status and metrics: the node is down"));
                continue;
            }

            let status = client.admin().node_status(node, false).await;
            self.add(&format!("node-{node}/status.txt"), status.map(|status| format!("{status:#?}")));
            // An address on loopback may lead to another node than the one that has reported it.
            let is_here = crate::local::is_remote(&info.native) == crate::local::is_remote(&info.admin);
            let metrics = match Page::get(&info.admin, "/metrics").await {
                Ok(page) if page.is_ok && is_here => Ok(page.body),
                Ok(_) => Err(format!("{} does not give them to this machine without a login", info.admin)),
                Err(error) => Err(error.to_string()),
            };
            self.add(&format!("node-{node}/metrics.txt"), metrics);
        }
    }

    /// Adds what the files of a node show, into `folder`.
    pub(super) fn add_node_files(&mut self, folder: &str, start: &Start) {
        let settings = start.settings().ok();
        let name = format!("{folder}/config.toml");
        match (&settings, &start.config) {
            (Some(Settings(keys, _)), _) => self.add(&name, toml::to_string(keys)),
            // A refused file may have any key, and so any secret. The report has its error.
            (None, Some(_)) => self.missing.push(format!("{name}: tidelogd has not accepted it")),
            (None, None) => self.missing.push(format!("{name}: give --config")),
        }

        let name = format!("{folder}/log.txt");
        match &start.local {
            Some((layout, node)) => self.add(&name, files::tail(&layout.process(*node).log(), TAIL_BYTES)),
            None => self.missing.push(format!("{name}: add what the node has written to standard error")),
        }

        let Some(dir) = start.data_dir(settings.as_ref()) else { return };
        for path in directory::recovery_reports(&dir) {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            self.add(&format!("{folder}/recovery/{name}"), files::tail(&path, TAIL_BYTES));
        }

        // The report has the error of a volume that cannot be found.
        let volume = raft_volume::find(&OsStorage, &dir).unwrap_or_default();
        let on_volume = volume.as_deref().map(machine::listing).unwrap_or_default();
        let lines = machine::listing(&dir).into_iter().chain(on_volume).map(|(path, facts)| {
            let mode = facts.mode();
            let user = facts.uid();
            let bytes = facts.len();
            let changed = facts.mtime();
            format!(
                "{mode:o} {user} {bytes} {changed} {}\n",
                path.strip_prefix(&dir).unwrap_or(&path).display()
            )
        });
        let listing = format!("mode user bytes changed path\n{}", lines.collect::<String>());
        self.texts.push((format!("{folder}/files.txt"), listing));
    }

    /// Writes the bundle to a new file that only this user can read.
    pub(super) fn write(mut self, report: &Report, path: &Path) -> Result<()> {
        self.add("doctor.json", json(report));
        let system = rustix::system::uname();
        let versions = format!(
            "tidelog {}\n{} {} {}\n",
            env!("CARGO_PKG_VERSION"),
            system.sysname().to_string_lossy(),
            system.release().to_string_lossy(),
            system.machine().to_string_lossy()
        );

        let own = [
            ("doctor.txt", report.text()),
            ("versions.txt", versions),
            ("missing.txt", self.missing.join("\n")),
        ];
        self.texts.extend(own.map(|(name, text)| (name.to_owned(), text)));

        let file = files::create_private(path)?;
        self.pack(file).map_err(files::failed(path, "write the bundle"))
    }

    fn pack(&self, file: std::fs::File) -> io::Result<()> {
        let lossy = |text: std::ffi::OsString| text.to_string_lossy().into_owned();
        let variables = std::env::vars_os().map(|(name, value)| (lossy(name), lossy(value)));
        let redaction = Redaction::new(variables).map_err(io::Error::other)?;
        let mut archive = tar::Builder::new(GzEncoder::new(file, Compression::default()));
        let bar = progress::steps(self.texts.len(), "packing");

        for (name, text) in &self.texts {
            let text = redaction.apply(text);
            let mut header = tar::Header::new_gnu();
            header.set_size(tidelog_wire::lengths::wide(text.len()));
            header.set_mode(0o600);
            header.set_mtime(u64::try_from(now().get() / 1000).unwrap_or(0));
            archive.append_data(&mut header, format!("{FOLDER}/{name}"), text.as_bytes())?;
            bar.inc(1);
        }

        bar.finish_and_clear();
        archive.into_inner()?.finish()?.sync_all()
    }
}
