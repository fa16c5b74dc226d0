//! Encryption at rest on either side of the mirror. The clusters share no master key.

use tidelog_operations::keys;
use tidelog_sim::keys::{marked_files, master_id};

use super::Story;
use crate::cluster::EncryptionStart;
use crate::journal::CoverageEvent;

impl Story<'_> {
    /// Enables encryption and rotates keys, while the mirror copies.
    pub(super) async fn change_keys(&self) {
        let mut clusters = vec![self.home(), self.standby()];
        clusters.retain(|cluster| cluster.shape.encrypts != EncryptionStart::Never);
        let step = async || {
            let cluster = self.pick(&clusters)?;
            let admin = cluster.tool.client();
            let server = cluster.any_server()?;
            let to = master_id(self.pick(&Vec::from_iter(cluster.settings.encryption.masters.clone()))?);
            let (seen, done) = match server.handle.catalogue().master_key() {
                None => (
                    CoverageEvent::KeysEnabled,
                    self.time.within(5_000, Box::pin(keys::enable(&admin, Some(to), &()))).await,
                ),
                Some(_) => (
                    CoverageEvent::KeysRotated,
                    self.time.within(5_000, Box::pin(keys::rotate(&admin, to, &()))).await,
                ),
            };
            done?.ok().map(|_| self.journal.note(seen, cluster))
        };

        if !clusters.is_empty() {
            self.repeat(&self.faults, 10_000, step).await;
        }
    }

    /// A cluster that has always encrypted has no readable record, whatever the other one does.
    pub(super) fn check_secrecy(&self) {
        for cluster in [self.home(), self.standby()]
            .into_iter()
            .filter(|it| it.shape.encrypts == EncryptionStart::Always)
        {
            let of_node = |node| cluster.machine(node, |node| marked_files(&node.disk));
            let files: Vec<_> = (0..cluster.shape.nodes).filter_map(of_node).flatten().collect();
            let objects = cluster.store.marked_objects();
            assert!(
                files.is_empty() && objects.is_empty(),
                "no file has a plain record: {cluster:?} {files:?} {objects:?}"
            );
            self.journal.note(CoverageEvent::NothingReadable, cluster);
        }
    }
}
