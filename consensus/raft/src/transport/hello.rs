//! The format of the hello: the first data that each node sends on a connection.
//!
//! The hello tells the peer which node this is, and which start of which data directory. `super::handshake`
//! exchanges and checks the hellos.

use tidelog_engine::directory::identity::Identity;
use tidelog_wire::fields::{FieldReader, FieldWriter, MalformedField};
use tidelog_wire::ids::{Incarnation, RaftIndex};

/// First and last version of the peer protocol that this build supports. Releases 0.1 and 0.2 support only
/// version 1.
pub const VERSIONS: (u16, u16) = (2, 2);

pub(super) const HELLO_LEN: usize = 96;
const MAGIC: [u8; 8] = *b"tidelgPR";

/// A hello: 96 bytes, little-endian. Both nodes send one.
///
/// | at | size | field         | meaning                                                            |
/// |---:|-----:|---------------|--------------------------------------------------------------------|
/// |  0 |    8 | `magic`       | `tidelgPR`                                                         |
/// |  8 |    2 | `version_min` | oldest supported version; in the response, the chosen version      |
/// | 10 |    2 | `version_max` | newest supported version; in the response, the chosen version      |
/// | 12 |    4 | reserved      | zero, enforced                                                     |
/// | 16 |   16 | `cluster`     | cluster id                                                         |
/// | 32 |   16 | `incarnation` | of the data directory                                              |
/// | 48 |    8 | `node`        | node id; must match the certificate                                |
/// | 56 |    8 | `boot_epoch`  | of the process                                                     |
/// | 64 |    8 | `session`     | random number of the process; shows two processes with one boot epoch |
/// | 72 |   16 | `origin`    | cluster origin: first incarnation in the sender's catalogue; 0 without one |
/// | 88 |    8 | `named_at`    | meta group entry at which the sender's catalogue lists its incarnation; 0 if it does not |
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct HelloFrame {
    pub(super) versions: (u16, u16),
    pub(super) hello: Identity,
    pub(super) session: u64,
    pub(super) origin: Option<Incarnation>,
    pub(super) named_at: RaftIndex,
}

impl HelloFrame {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = FieldWriter::new();
        out.bytes(&MAGIC).put(&self.versions).bytes(&[0; 4]).put(&self.hello).put(&self.session);
        out.put(&self.origin.unwrap_or_default()).put(&self.named_at);
        out.into_bytes()
    }

    /// Future versions may move all fields except the versions.
    pub(super) fn decode(bytes: &[u8; HELLO_LEN]) -> Result<Self, MalformedField> {
        let mut from = FieldReader::new(bytes);
        from.only("magic", MAGIC)?;
        let versions: (u16, u16) = from.get("versions")?;
        from.only("reserved", [0; 4])?;
        if versions.0 > versions.1 {
            return Err(MalformedField { field: "versions", problem: "the oldest is above the newest" });
        }

        let hello = from.get("hello")?;
        let session = from.get("session")?;
        let origin = Some(from.get("origin")?).filter(|origin| *origin != Incarnation::default());
        Ok(Self { versions, hello, session, origin, named_at: from.get("named_at")? })
    }
}

/// The newest version that both nodes support.
pub(super) fn common_version(ours: (u16, u16), theirs: (u16, u16)) -> Option<u16> {
    let newest = ours.1.min(theirs.1);
    (newest >= ours.0 && newest >= theirs.0).then_some(newest)
}
