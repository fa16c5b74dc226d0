//! Turns the texts of a Protobuf schema and of its references into descriptors.
//!
//! The texts come from a registry, and may be hostile. So an import never opens a file, and each step has
//! limits:
//!
//! 1. `protox` parses each text, and limits the nesting of messages.
//! 2. `Pruner` checks our limits, and removes everything that decoding does not need: options, defaults and
//!    services. So no option is ever interpreted, and an import that only declares options may be missing.
//! 3. `prost-reflect` resolves the names. Each file comes after the files that it imports, so imports need no
//!    recursion.

use std::collections::BTreeSet;

use prost_reflect::DescriptorPool;
use prost_reflect::prost_types::{
    DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorProto,
};
use protox::file::File;

use super::{Protobuf, Scope};
use crate::error::at_most;
use crate::limits::{DEFINITIONS_MAX, EXTENSION_RANGES_MAX, LINE_BYTES_MAX, NAME_BYTES_MAX};
use crate::registry::Source;

/// The files of the library whose types have a special form in JSON.
pub(super) const WELL_KNOWN: [&str; 7] = [
    "google/protobuf/any.proto",
    "google/protobuf/duration.proto",
    "google/protobuf/empty.proto",
    "google/protobuf/field_mask.proto",
    "google/protobuf/struct.proto",
    "google/protobuf/timestamp.proto",
    "google/protobuf/wrappers.proto",
];

/// Further files that serializers do not register, with their messages. The folder is the package.
const COMMON: [(&str, &str); 5] = [
    ("confluent/type/decimal.proto", "Decimal { bytes value = 1; uint32 precision = 2; int32 scale = 3; }"),
    ("google/type/date.proto", "Date { int32 year = 1; int32 month = 2; int32 day = 3; }"),
    ("google/type/latlng.proto", "LatLng { double latitude = 1; double longitude = 2; }"),
    ("google/type/money.proto", "Money { string currency_code = 1; int64 units = 2; int32 nanos = 3; }"),
    (
        "google/type/timeofday.proto",
        "TimeOfDay { int32 hours = 1; int32 minutes = 2; int32 seconds = 3; int32 nanos = 4; }",
    ),
];

impl Protobuf {
    pub(crate) fn compile(files: &[Source]) -> Result<Self, String> {
        let mut pool = DescriptorPool::new();
        let mut pruner = Pruner { definitions: 0 };
        for source in files.iter().filter(|source| !WELL_KNOWN.contains(&source.name.as_str())) {
            let mut file = parse(&source.name, &source.text)?;
            pruner.file(&mut file)?;
            let mut imports = BTreeSet::new();
            for name in file.dependency.drain(..).collect::<BTreeSet<_>>() {
                // The pool skips a file that it has already.
                pool.add_file_descriptor_protos(built_in(&name)).map_err(|error| error.to_string())?;
                if let Some(import) = pool.get_file_by_name(&name) {
                    // Every import counts as public.
                    imports.extend(import.dependencies().map(|indirect| indirect.name().to_owned()));
                    imports.insert(name);
                }
            }

            file.dependency.extend(imports);
            pool.add_file_descriptor_protos(Some(file)).map_err(|error| error.to_string())?;
        }
        Ok(Self { file: Scope::of_file(&pool.get_file_by_name("").ok_or("it has no text")?) })
    }
}

fn parse(name: &str, text: &str) -> Result<FileDescriptorProto, String> {
    let text = without_comments(text);
    text.lines().try_for_each(|line| at_most(line.len(), LINE_BYTES_MAX, "bytes in a line"))?;
    // Each range would get a copy of the options.
    let before_options = text.split_inclusive([';', '[']).filter(|part| part.ends_with('['));
    let mut ranges = before_options.filter_map(|part| part.rsplit_once("extensions"));
    if ranges.any(|(_, ranges)| ranges.contains(',') && !ranges.contains(['"', '\''])) {
        return Err("several of its ranges of extensions share options".to_owned());
    }
    File::from_source(name, &text).map(Into::into).map_err(|error| error.to_string())
}

/// Replaces each comment with a line break.
fn without_comments(text: &str) -> String {
    let mut kept = String::new();
    let mut letters = text.chars();
    let mut quote = None;
    while let Some(letter) = letters.next() {
        let rest = letters.as_str();
        let after_comment = match (quote, letter, rest.split_at_checked(1)) {
            (None, '#', _) | (None, '/', Some(("/", _))) => rest.split_once('\n'),
            (None, '/', Some(("*", comment))) => comment.split_once("*/"),
            _ => {
                kept.push(letter);
                match (quote, letter) {
                    (None, '"' | '\'') => quote = Some(letter),
                    (Some(_), '\\') => kept.extend(letters.next()),
                    _ => quote = quote.filter(|quote| *quote != letter),
                }
                continue;
            }
        };
        letters = after_comment.map_or("", |(_, rest)| rest).chars();
        kept.push('\n');
    }
    kept
}

fn built_in(name: &str) -> Option<FileDescriptorProto> {
    if WELL_KNOWN.contains(&name) {
        return Some(DescriptorPool::global().get_file_by_name(name)?.file_descriptor_proto().clone());
    }

    let (_, message) = COMMON.iter().find(|(file, _)| *file == name)?;
    let package = name.rsplit_once('/')?.0.replace('/', ".");
    parse(name, &format!("syntax = 'proto3'; package {package}; message {message}")).ok()
}

/// `scope_bytes` is the length of the full name around an item.
struct Pruner {
    definitions: usize,
}

impl Pruner {
    /// Returns the length of the full name.
    fn define(&mut self, scope_bytes: usize, name: &str) -> Result<usize, String> {
        self.definitions += 1;
        at_most(self.definitions, DEFINITIONS_MAX, "definitions")?;
        let bytes = scope_bytes + 1 + name.len();
        at_most(bytes, NAME_BYTES_MAX, "bytes in a name").map(|()| bytes)
    }

    fn file(&mut self, file: &mut FileDescriptorProto) -> Result<(), String> {
        file.options = None;
        file.source_code_info = None;
        (file.service, file.public_dependency, file.weak_dependency) = Default::default();
        let scope_bytes = self.define(0, file.package())?;
        self.fields(scope_bytes, &mut file.extension)?;
        self.enums(scope_bytes, &mut file.enum_type)?;
        self.messages(scope_bytes, &mut file.message_type)
    }

    fn messages(&mut self, scope_bytes: usize, messages: &mut [DescriptorProto]) -> Result<(), String> {
        for message in messages {
            let scope_bytes = self.define(scope_bytes, message.name())?;
            (message.options, message.reserved_range, message.reserved_name) = Default::default();
            message.oneof_decl.iter_mut().for_each(|oneof| oneof.options = None);
            at_most(
                message.extension_range.len(),
                EXTENSION_RANGES_MAX,
                "ranges of extensions in a message",
            )?;
            message.extension_range.iter_mut().for_each(|range| range.options = None);
            self.fields(scope_bytes, &mut message.field)?;
            self.fields(scope_bytes, &mut message.extension)?;
            self.enums(scope_bytes, &mut message.enum_type)?;
            self.messages(scope_bytes, &mut message.nested_type)?;
        }
        Ok(())
    }

    fn fields(&mut self, scope_bytes: usize, fields: &mut Vec<FieldDescriptorProto>) -> Result<(), String> {
        // These declare options.
        fields.retain(|field| !field.extendee().trim_start_matches('.').starts_with("google.protobuf."));
        for field in fields {
            self.define(scope_bytes, field.name())?;
            at_most(field.extendee().len(), NAME_BYTES_MAX, "bytes in a name")?;
            field.options = None;
            field.default_value = None;
            field.json_name = field.name.clone();
        }
        Ok(())
    }

    fn enums(&mut self, scope_bytes: usize, enums: &mut [EnumDescriptorProto]) -> Result<(), String> {
        for of in enums {
            self.define(scope_bytes, of.name())?;
            (of.options, of.reserved_range, of.reserved_name) = Default::default();
            // An alias would need an option.
            let mut numbers = BTreeSet::new();
            of.value.retain(|value| numbers.insert(value.number));
            for value in &mut of.value {
                self.define(scope_bytes, value.name())?;
                value.options = None;
            }
        }
        Ok(())
    }
}
