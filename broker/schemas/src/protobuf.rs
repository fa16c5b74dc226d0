//! Decodes a Protobuf record to JSON, with `prost-reflect`.
//!
//! A schema can declare many message types, and a record names its type by position: the *message indexes*. But
//! serializers differ: some also count the hidden entry types of maps, and some omit the indexes. Decoding with
//! the wrong type could show wrong fields. So the decoder does not guess:
//!
//! 1. It finds all types that the message indexes can mean.
//! 2. The module `message` decodes the bytes as each of these types, and accepts no unknown field.
//! 3. Exactly one type must fit. The writer's type is among the candidates, so a valid record never gets a
//!    wrong type.

mod compile;
mod message;

use prost_reflect::{FieldDescriptor, FileDescriptor, Kind, MessageDescriptor};

use crate::error::{DecodeError, mismatch};
use crate::framing::{FramedPayload, zigzag};
use crate::limits::{CANDIDATES_MAX, DEPTH_MAX};

/// The lowest first byte of a message, whose field numbers begin at 1.
const TAG_MIN: u8 = 1 << 3;

#[derive(Debug)]
pub(crate) struct Protobuf {
    file: Scope,
}

/// The message types that are declared in a file or in a message.
#[derive(Debug)]
struct Scope {
    messages: Vec<(MessageDescriptor, Scope)>,
    /// Number of the hidden entry types of maps, which are not in `messages`.
    entries: usize,
}

impl Scope {
    fn of_file(file: &FileDescriptor) -> Self {
        Self { messages: file.messages().map(Self::of_message).collect(), entries: 0 }
    }

    fn of_message(message: MessageDescriptor) -> (MessageDescriptor, Self) {
        let entries: Vec<_> = message.fields().filter_map(|field| map_entry(&field)).collect();
        let declared = message.child_messages().filter(|child| !entries.contains(child));
        let scope = Self { messages: declared.map(Self::of_message).collect(), entries: entries.len() };
        (message, scope)
    }

    /// The types that `index` can mean. Some writers count the entry types, and a registry may reorder the text.
    /// So any number of them can be among the types before the index.
    fn at(&self, index: usize) -> impl Iterator<Item = &(MessageDescriptor, Self)> {
        let indexes = index.saturating_sub(self.entries)..index.saturating_add(1).min(self.messages.len());
        self.messages.get(indexes).into_iter().flatten()
    }
}

impl Protobuf {
    /// Returns the type of the record, and its JSON.
    pub(crate) fn decode(
        &self,
        framed: FramedPayload<'_>,
    ) -> Result<(&MessageDescriptor, String), DecodeError> {
        let mut found: Option<(&MessageDescriptor, String)> = None;
        let mut first_reason = None;
        for (of, payload) in self.candidates(framed)? {
            match (message::decode(of, payload), &found) {
                (Ok(json), None) => found = Some((of, json)),
                (Ok(_), Some((other, _))) => {
                    return Err(DecodeError::Ambiguous(format!(
                        "both {} and {}",
                        other.full_name(),
                        of.full_name()
                    )));
                }
                (Err(DecodeError::Mismatch(reason)), _) => first_reason = first_reason.or(Some(reason)),
                // This may be the writer's type.
                (Err(error), _) => return Err(error),
            }
        }

        found
            .ok_or_else(|| mismatch(first_reason.as_deref().unwrap_or("its message indexes name no message")))
    }

    fn candidates<'a>(
        &self,
        framed: FramedPayload<'a>,
    ) -> Result<Vec<(&MessageDescriptor, &'a [u8])>, DecodeError> {
        let mut rest = framed.indexes.unwrap_or(framed.payload);
        let may_lack_indexes = rest.first().is_none_or(|byte| framed.indexes.is_none() && *byte >= TAG_MIN);
        let mut scopes = vec![&self.file];
        let mut named = Vec::new();
        for index in indexes(&mut rest).unwrap_or_default() {
            named = limited(scopes.iter().flat_map(|scope| scope.at(index)))?;
            scopes = named.iter().map(|(_, scope)| scope).collect();
        }

        let payload = if framed.indexes.is_some() { framed.payload } else { rest };
        let unnamed =
            self.file.messages.iter().take_while(|_| may_lack_indexes).map(|(of, _)| (of, framed.payload));
        limited(named.into_iter().map(|(of, _)| (of, payload)).chain(unnamed))
    }
}

fn limited<T>(mut candidates: impl Iterator<Item = T>) -> Result<Vec<T>, DecodeError> {
    let first = candidates.by_ref().take(CANDIDATES_MAX).collect();
    candidates
        .next()
        .map_or(Ok(first), |_| Err(DecodeError::Limit(CANDIDATES_MAX, "attempts to find its type")))
}

/// A count, and a position for each level of nesting. The count 0 stands for the first message.
fn indexes(bytes: &mut &[u8]) -> Option<Vec<usize>> {
    let mut next = || usize::try_from(zigzag(bytes).ok()?).ok();
    match next()? {
        0 => Some(vec![0]),
        count @ 1..=DEPTH_MAX => (0..count).map(|_| next()).collect(),
        _ => None,
    }
}

/// The entry type of `field`, if that is a map. Karapace can return a map as a list of entries, without the option
/// `map_entry`. So only their shape and their name count: `unit_prices` has the entry type `UnitPricesEntry`.
fn map_entry(field: &FieldDescriptor) -> Option<MessageDescriptor> {
    let Kind::Message(entry) = field.kind() else { return None };
    let has = |number, name| entry.get_field(number).is_some_and(|one| one.name() == name && !one.is_list());
    let is_entry = field.is_list()
        && entry.name().strip_suffix("Entry")?.eq_ignore_ascii_case(&field.name().replace('_', ""))
        && entry.parent_message()? == *field.parent_message()
        && (entry.fields().len(), entry.extensions().len(), entry.child_messages().len()) == (2, 0, 0)
        && has(1, "key")
        && entry.get_field(1)?.kind().as_message().is_none()
        && has(2, "value");
    is_entry.then_some(entry)
}
