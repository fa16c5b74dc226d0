//! The steps of an encrypted seed.
//!
//! The first cluster enables encryption during its history, and each later one before its restore. Every cluster
//! rotates to a new master key. Before the last loss, all older ones are retired and destroyed.

use serde_json::Value;

use super::plan::Feature;
use super::world::World;
use crate::error::Result;
use crate::keys::{KeyFile, MARKER};

impl World<'_> {
    /// Enables encryption in a cluster that has plain records.
    pub(super) async fn begin_encryption(&mut self) -> Result<()> {
        let (channel, log) = self.fresh_log(None, &[]).await?;
        self.append_to(&channel, log).await?;
        self.enable_keys().await?;
        self.append_to(&channel, log).await?;
        let Some(keys) = &self.keys else { return Ok(()) };
        keys.search_with_control().await.map(drop)
    }

    pub(super) async fn enable_keys(&mut self) -> Result<()> {
        if self.keys.is_some() {
            self.ask_about_keys(&["keys", "enable"]).await?;
            self.history.used(Feature::Encryption);
            self.site.kafka.marker = MARKER;
        }
        Ok(())
    }

    pub(super) async fn rotate_keys(&mut self) -> Result<()> {
        let Some(keys) = &mut self.keys else { return Ok(()) };
        let id = keys.add(&self.site.cluster)?;
        self.history.count("rotations of the master key");
        self.ask_about_keys(&["keys", "rotate", "--to", &id]).await
    }

    /// Leaves only the newest master key. The running cluster has used only the one before it.
    pub(super) async fn retire_keys(&mut self) -> Result<()> {
        if let Some(id) = self.keys.as_ref().and_then(KeyFile::previous) {
            self.ask_about_keys(&["keys", "retire", &id, "--yes"]).await?;
            self.history.count("clusters that were restored after `keys retire`");
        }
        self.keys.iter_mut().try_for_each(|keys| keys.destroy_older(&self.site.cluster))
    }

    /// These commands succeed only once the archive has the keys.
    async fn ask_about_keys(&mut self, arguments: &[&str]) -> Result<()> {
        self.history.note(&format!("{}, with an available store", arguments.join(" ")));
        self.site.store.set_available(true)?;
        self.site.ask::<Value>(arguments).await.map(drop)
    }

    /// Searches the files of all clusters so far, and their archives.
    pub(super) async fn search_marker(&mut self) -> Result<()> {
        let Some(keys) = &self.keys else { return Ok(()) };
        let searched = keys.search().await?;
        *self.history.events.entry("files and objects without the marker").or_default() += searched.files;
        Ok(())
    }
}
