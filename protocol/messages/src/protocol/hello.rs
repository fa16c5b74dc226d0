//! The greeting: client and node choose the protocol version and introduce themselves.
//!
//! These are the headers of two frames. Their first fields never change, whatever the version:
//!
//! | at | size | field of [`Hello`] | meaning                                        |
//! |---:|-----:|--------------------|------------------------------------------------|
//! |  0 |    4 | magic              | `tdlg`                                         |
//! |  4 |    2 | `version_lowest`   | little-endian: oldest version the client speaks |
//! |  6 |    2 | `version_highest`  | little-endian: newest version the client speaks |
//! |  8 |    . | `client`           | the client's name and release, UTF-8, to the end |
//!
//! | at | size | field of the answer | meaning                                                         |
//! |---:|-----:|---------------------|-----------------------------------------------------------------|
//! |  0 |    4 | magic               | `tdlg`                                                          |
//! |  4 |    2 | version             | little-endian: the chosen version, or 0 if refused    |
//! |  6 |    . | body                | version 2: bincode of the rest of [`Welcome`]; 0: oldest and newest version of the node, `u16` each |

use bincode::{Decode, Encode};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use tidelog_wire::ids::{BootEpoch, ClusterId, Incarnation, NodeId};
use tidelog_wire::limits;

use super::codec;
use super::error::ProtocolError;
use super::frame::Frame;
use super::{VERSION_HIGHEST, VERSION_LOWEST};

const MAGIC: [u8; 4] = *b"tdlg";
const REFUSED: u16 = 0;

/// The first frame of a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hello {
    /// Oldest version that the client speaks.
    pub version_lowest: u16,
    /// Newest version that the client speaks.
    pub version_highest: u16,
    /// Name and release of the client, for logs.
    pub client: String,
}

/// The first frame of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Welcome {
    /// Protocol version of the connection.
    pub version: u16,
    /// Id of the cluster.
    pub cluster: ClusterId,
    /// Distinguishes clusters with the same id. `None` until the node has joined its cluster.
    pub origin: Option<Incarnation>,
    /// Id of the node.
    pub node: NodeId,
    /// Incarnation of the node's data directory.
    pub incarnation: Incarnation,
    /// Counts the starts of the node.
    pub boot_epoch: BootEpoch,
    /// Limits of the node.
    pub limits: ServerLimits,
}

/// Limits of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ServerLimits {
    /// Largest batch in bytes, for channels without a limit of their own.
    pub batch_bytes_max: u32,
    /// Largest answer to a fetch in bytes.
    pub fetch_bytes_max: u32,
    /// Most unanswered requests on one connection. At this limit the node stops reading from the
    /// connection until it has answered one.
    pub requests_max: u32,
}

/// The answer to a [`Hello`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HelloAnswer {
    /// The node accepts the connection.
    Welcome(Welcome),
    /// Client and node have no version in common.
    Refused(HelloRefusal),
}

/// The versions of the node that refused the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HelloRefusal {
    /// Oldest version.
    pub version_lowest: u16,
    /// Newest version.
    pub version_highest: u16,
}

#[derive(Encode, Decode)]
struct WelcomeBody {
    cluster: ClusterId,
    node: NodeId,
    incarnation: Incarnation,
    boot_epoch: BootEpoch,
    limits: ServerLimits,
    origin: Option<Incarnation>,
}

impl Hello {
    /// The greeting of this build.
    #[must_use]
    pub fn new(client: &str) -> Self {
        Self { version_lowest: VERSION_LOWEST, version_highest: VERSION_HIGHEST, client: client.to_owned() }
    }

    /// Appends the greeting to `out` as a frame.
    ///
    /// # Errors
    /// [`ProtocolError::HeaderTooLarge`]: the client's name is too long.
    pub fn encode(&self, out: &mut BytesMut) -> Result<(), ProtocolError> {
        if self.client.len() > limits::TEXT_BYTES_MAX {
            return Err(ProtocolError::HeaderTooLarge {
                found: self.client.len(),
                max: limits::TEXT_BYTES_MAX,
            });
        }

        let mut header = BytesMut::with_capacity(8 + self.client.len());
        header.put_slice(&MAGIC);
        header.put_u16_le(self.version_lowest);
        header.put_u16_le(self.version_highest);
        header.put_slice(self.client.as_bytes());
        Frame::put_head(&header, 0, out)
    }

    /// Decodes the greeting in the first frame of a connection.
    ///
    /// # Errors
    /// [`ProtocolError::NotAGreeting`], [`ProtocolError::Header`]: close the connection.
    pub fn decode(frame: &Frame) -> Result<Self, ProtocolError> {
        let mut header = greeting(frame)?;
        let (version_lowest, version_highest) = versions("a greeting", &mut header)?;
        if header.len() > limits::TEXT_BYTES_MAX {
            return Err(short("a greeting", "the client's name is too long"));
        }

        let client = String::from_utf8(header.to_vec())
            .map_err(|_| short("a greeting", "the client's name is not UTF-8"))?;
        Ok(Self { version_lowest, version_highest, client })
    }

    /// Chooses the newest version that both sides speak.
    ///
    /// # Errors
    /// The versions of this build, to be sent to the client, if there is no common version.
    pub fn choose_version(&self) -> Result<u16, HelloRefusal> {
        let newest = self.version_highest.min(VERSION_HIGHEST);
        if newest >= self.version_lowest.max(VERSION_LOWEST) {
            Ok(newest)
        } else {
            Err(HelloRefusal { version_lowest: VERSION_LOWEST, version_highest: VERSION_HIGHEST })
        }
    }
}

impl HelloAnswer {
    /// Appends the answer to `out` as a frame.
    ///
    /// # Errors
    /// None in practice: the answer always fits into a frame.
    pub fn encode(&self, out: &mut BytesMut) -> Result<(), ProtocolError> {
        let mut header = BytesMut::with_capacity(96);
        header.put_slice(&MAGIC);
        match self {
            Self::Welcome(welcome) => {
                header.put_u16_le(welcome.version);
                let body = WelcomeBody {
                    cluster: welcome.cluster,
                    node: welcome.node,
                    incarnation: welcome.incarnation,
                    boot_epoch: welcome.boot_epoch,
                    limits: welcome.limits,
                    origin: welcome.origin,
                };
                codec::put("a welcome", None, &body, &mut header)?;
            }
            Self::Refused(refusal) => {
                header.put_u16_le(REFUSED);
                header.put_u16_le(refusal.version_lowest);
                header.put_u16_le(refusal.version_highest);
            }
        }
        Frame::put_head(&header, 0, out)
    }

    /// Decodes the answer in the first frame from the node.
    ///
    /// # Errors
    /// [`ProtocolError::NotAGreeting`], [`ProtocolError::Header`], [`ProtocolError::Trailing`].
    /// [`ProtocolError::Version`]: the node chose a version that this build does not speak.
    pub fn decode(frame: &Frame) -> Result<Self, ProtocolError> {
        let mut header = greeting(frame)?;
        if header.len() < 2 {
            return Err(short("a welcome", "cut short"));
        }

        let version = header.get_u16_le();
        if version == REFUSED {
            let (version_lowest, version_highest) = versions("a refusal", &mut header)?;
            return match header.len() {
                0 => Ok(Self::Refused(HelloRefusal { version_lowest, version_highest })),
                extra => Err(ProtocolError::Trailing { what: "a refusal", correlation: None, extra }),
            };
        }
        if !(VERSION_LOWEST..=VERSION_HIGHEST).contains(&version) {
            return Err(ProtocolError::Version {
                asked_lowest: VERSION_LOWEST,
                asked_highest: VERSION_HIGHEST,
                spoken_lowest: version,
                spoken_highest: version,
            });
        }

        let body = codec::decode_all::<WelcomeBody>("a welcome", None, &header)?;
        let WelcomeBody { cluster, node, incarnation, boot_epoch, limits, origin } = body;
        Ok(Self::Welcome(Welcome { version, cluster, origin, node, incarnation, boot_epoch, limits }))
    }
}

fn greeting(frame: &Frame) -> Result<Bytes, ProtocolError> {
    let mut header = frame.header.clone();
    if !frame.payload.is_empty() || !header.starts_with(&MAGIC) {
        return Err(ProtocolError::NotAGreeting);
    }
    header.advance(MAGIC.len());
    Ok(header)
}

fn versions(what: &'static str, header: &mut Bytes) -> Result<(u16, u16), ProtocolError> {
    if header.len() < 4 {
        return Err(short(what, "cut short"));
    }
    Ok((header.get_u16_le(), header.get_u16_le()))
}

fn short(what: &'static str, reason: &str) -> ProtocolError {
    ProtocolError::Header { what, correlation: None, reason: reason.to_owned() }
}
