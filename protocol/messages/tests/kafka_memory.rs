//! Measures how much memory malformed Kafka requests make the decoder allocate.

use bytes::Bytes;
use proptest::prelude::*;
use stats_alloc::{INSTRUMENTED_SYSTEM, Region, StatsAlloc};
use tidelog_messages::kafka::{ApiKey, decode_request};
use tidelog_testkit::sized;
use tidelog_wire::limits::KAFKA_ELEMENTS_BYTES_MAX;

#[global_allocator]
static ALLOCATOR: &StatsAlloc<std::alloc::System> = &INSTRUMENTED_SYSTEM;

/// Bytes that look like lengths more often than random ones.
fn body() -> impl Strategy<Value = Vec<u8>> {
    prop::collection::vec(prop_oneof![4 => 0_u8..4, 1 => any::<u8>()], 0..60_000)
}

// One test only, because the allocator counts for the whole process.
proptest! {
    #![proptest_config(ProptestConfig::with_cases(sized(12, 64)))]
    #[test]
    fn a_request_costs_a_limited_amount_of_memory(body in body()) {
        for api in ApiKey::ALL {
            for version in api.versions() {
                let mut frame = Vec::with_capacity(10 + body.len());
                frame.extend_from_slice(&api.number().to_be_bytes());
                frame.extend_from_slice(&version.to_be_bytes());
                frame.extend_from_slice(&[0, 0, 0, 1, 255, 255]);
                frame.extend_from_slice(&body);
                let frame = Bytes::from(frame);
                let before_login = matches!(api, ApiKey::ApiVersions | ApiKey::SaslHandshake | ApiKey::SaslAuthenticate);
                // A string takes at most three times its bytes, because of replacement characters.
                let elements = if before_login { 0 } else { KAFKA_ELEMENTS_BYTES_MAX };
                let max = elements + 4 * frame.len() + 1024;
                let region = Region::new(ALLOCATOR);
                let decoded = decode_request(frame);
                let allocated = region.change().bytes_allocated;
                drop(decoded);
                prop_assert!(allocated <= max, "{api:?} version {version}: {allocated} bytes");
            }
        }
    }
}
