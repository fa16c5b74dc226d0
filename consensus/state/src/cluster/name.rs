//! The name of the cluster.
//!
//! Both the configuration of a node and an operator's command can name the cluster, and a restart must not
//! undo the operator's change. So the name from a configuration counts only while the cluster has no name.

use tidelog_wire::cluster_name::ClusterName;

use crate::machine::catalogue::Catalogue;
use crate::outcome::Outcome;

impl Catalogue {
    /// The name of the cluster, if it has one.
    #[must_use]
    pub const fn cluster_name(&self) -> Option<&ClusterName> {
        self.name.as_ref()
    }

    pub(crate) fn name_cluster(&mut self, name: ClusterName, only_first: bool) -> Outcome {
        if !only_first || self.name.is_none() {
            self.name = Some(name);
        }
        Outcome::Noted
    }
}

#[cfg(test)]
mod tests {
    use tidelog_wire::ids::NodeId;

    use super::*;
    use crate::command::MetaCommand;

    #[test]
    fn a_first_name_replaces_no_other_and_a_checkpoint_has_the_name_at_its_end() {
        let mut catalogue = Catalogue::genesis(&[], &[NodeId(0)]);
        for (name, only_first, expected) in [("a", true, "a"), ("prod", false, "prod"), ("a", true, "prod")] {
            catalogue.apply(MetaCommand::NameCluster { name: name.parse().unwrap(), only_first });
            assert_eq!(catalogue.cluster_name().unwrap().to_string(), expected);
        }

        let mut bytes = catalogue.encode();
        assert!(bytes.starts_with(&[8, 0]) && bytes.ends_with(b"\x01\x04\0prod"));
        assert_eq!(Catalogue::decode(&bytes).unwrap(), catalogue);
        *bytes.last_mut().unwrap() = b'\n';
        assert_eq!(Catalogue::decode(&bytes).unwrap_err().field, "name");
    }
}
