use std::ffi::OsString;

use super::*;
use crate::config::{ConfigError, Invocation, load};

const PLAINTEXT: [&str; 2] = ["--kafka-listen", "127.0.0.1:9092"];
const TLS: [&str; 6] = ["--kafka-security", "sasl_tls", "--kafka-tls-cert", "c", "--kafka-tls-key", "k"];

fn configuration(flags: &[&str]) -> Result<Configuration, ConfigError> {
    let arguments = PLAINTEXT.iter().chain(flags).map(OsString::from);
    let loaded = load(arguments, std::iter::empty(), |_| Ok(String::new()))?;
    let Invocation::Run { configuration, .. } = loaded else { panic!("a run was asked for") };
    Ok(*configuration)
}

/// The capacity of a node in a container with so many MiB and open files, and its warnings.
fn capacity(flags: &[&str], mib: u64, open_files: u64) -> (Capacity, Vec<String>) {
    let memory = Some(AvailableMemory { bytes: mib << 20, source: "the container's limit" });
    let configuration = configuration(flags).unwrap();
    let capacity = Capacity::of(&configuration, Machine { memory, open_files: Some(open_files) }, 3);
    (capacity, capacity.excesses(&configuration.settings).iter().map(ToString::to_string).collect())
}

#[test]
fn the_default_follows_the_container_and_the_text_says_so() {
    let (found, warnings) = capacity(&[], 1024, 524_288);
    assert_eq!(
        found.to_string(),
        "768 MiB of memory (the container's limit is 1024 MiB), 524288 open files, 15420 Kafka connections, 384 native \
         connections, 1536 of HTTP, 96 MiB for large requests, 64 MiB for the responses of each protocol"
    );
    assert!(warnings.is_empty(), "{warnings:?}");
}

/// Regression: whatever the machine, one application stopped at 768 connections.
#[test]
fn connections_take_what_memory_and_files_allow_and_leave_files_for_segments() {
    let small = ["--limits-memory", "512MiB"];
    assert_eq!(capacity(&small, 16_384, 524_288).0.kafka_connections, 10_280);
    assert_eq!(capacity(&[&small[..], &TLS].concat(), 16_384, 524_288).0.kafka_connections, 5_461);
    assert_eq!(capacity(&[], 16_384, 8_192).0.kafka_connections, (8_192 - 2_048 - 512 - 512) / 8 * 7);
    assert_eq!(capacity(&[], 16_384, 8_192).0.other_connections, 192 + 640);
    assert_eq!(capacity(&TLS, 16_384, 8_192).0.kafka_connections, 3_456);
    assert_eq!(capacity(&[], 16_384, 1_024).0.kafka_connections, 224);
}

/// Regression: at most 1,024 clients could wait for their login, whatever `limits.connections` was.
#[test]
fn as_many_clients_may_wait_for_their_login_as_may_connect_if_the_files_suffice() {
    let many = [&["--limits-connections", "20000"][..], &TLS].concat();
    assert_eq!(capacity(&many, 16_384, 524_288).0.queued_logins(), 20_000);
    assert_eq!(capacity(&TLS, 16_384, 8_192).0.queued_logins(), 1_024);
    assert_eq!(capacity(&TLS, 16_384, 1_024).0.queued_logins(), 112);
}

#[test]
fn the_keys_of_release_0_1_override_and_a_limit_that_does_not_fit_is_a_warning() {
    let flags = ["--limits-connections", "9000", "--limits-in-flight-bytes", "64MiB"];
    let (found, warnings) = capacity(&flags, 16_384, 524_288);
    assert_eq!((found.kafka_connections, found.native_connections), (9_000, 9_000));
    assert_eq!((found.request_bytes, warnings.len()), (512 << 20, 0));

    let (found, warnings) = capacity(&flags, 1_024, 8_192);
    assert_eq!((found.kafka_connections, found.request_bytes), (9_000, 512 << 20));
    let [connections, requests] = &warnings[..] else { panic!("{warnings:?}") };
    assert!(connections.starts_with("E2245 `limits.connections` is 9000") && connections.contains("4480"));
    assert!(requests.starts_with("E2245 `limits.in_flight_bytes`"), "{requests}");
}

#[test]
fn too_small_a_setting_is_an_error_but_too_small_a_container_still_starts() {
    let error = configuration(&["--limits-memory", "255MiB"]).unwrap_err().to_string();
    assert!(error.starts_with("E2204") && error.contains("from 256MiB"), "{error}");
    let (found, warnings) = capacity(&[], 200, 8_192);
    assert_eq!(found.memory.bytes(), 256 << 20);
    assert!(warnings[0].contains("256 MiB, but the container's limit is 200 MiB"), "{warnings:?}");
}
