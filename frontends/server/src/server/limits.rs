//! The limits of requests and connections, from the configuration and the capacity of the node.

use std::time::Duration;

use tidelog_consensus::core::{CoreLimits, Ticks};
use tidelog_consensus::raft_log::EngineLogOptions;
use tidelog_node::runtime::{CheckpointPace, NodeTuning, ParallelApply, ScrubPace};
use tidelog_state::versions::{APPLY_VERSION, TEST_APPLY_VERSION};
use tidelog_wire::lengths::narrow;

use crate::config::Settings;
use crate::session::ConnectionLimits;
use tidelog_broker::{GroupSettings, Limits, MemoryLimit};

/// The default of `limits.in_flight_bytes`. It is also the size of the largest request, so it is the same on each machine.
const IN_FLIGHT_BYTES_DEFAULT: usize = 32 << 20;
/// The node disconnects a client that sends no hello for this long. On a busy machine the hello may
/// come seconds after the handshake.
const HELLO_MAX: Duration = Duration::from_secs(10);
/// The node disconnects a client that reads no byte of a response for this long.
const ANSWER_STALL: Duration = Duration::from_secs(30);
/// It also disconnects a client that reads its responses more slowly than this.
const ANSWER_BYTES_PER_SECOND_MIN: usize = 256 << 10;

pub(super) fn of_requests(settings: &Settings, memory: MemoryLimit) -> Limits {
    let offsets_kept = Duration::from_secs(settings.kafka_offsets_hours.saturating_mul(3_600));
    Limits {
        memory,
        batch_bytes: narrow(settings.batch_bytes),
        fetch_bytes: settings.fetch_bytes.map_or(memory.fetch_bytes(), narrow),
        fetch_wait: Duration::from_millis(settings.fetch_wait_ms),
        request: Duration::from_millis(settings.request_ms),
        segment_bytes: settings.segment_bytes,
        groups: GroupSettings { offsets_kept, ..GroupSettings::DEFAULT },
        transaction_timeout: Duration::from_millis(settings.kafka_transaction_timeout_ms_max),
        delayed_cached: memory.delayed_cached(),
        unfinished_records: tidelog_broker::UNFINISHED_MAX,
        admins_when_cut_off: settings.access_admins_when_cut_off,
    }
}

/// The limits of a front-end with so many `connections` and bytes of answers.
pub(super) fn of_connections(
    settings: &Settings,
    connections: usize,
    all_answer_bytes: usize,
) -> ConnectionLimits {
    ConnectionLimits {
        connections,
        requests: narrow(settings.in_flight),
        bytes: settings.in_flight_bytes.map_or(IN_FLIGHT_BYTES_DEFAULT, narrow),
        all_answer_bytes,
        stall: ANSWER_STALL,
        hello: HELLO_MAX,
        answer_bytes_per_second_min: ANSWER_BYTES_PER_SECOND_MIN,
    }
}

/// The newest apply version that the node supports.
pub(super) fn apply_version_max(settings: &Settings) -> u16 {
    let known = settings.apply_version_max.and_then(|version| u16::try_from(version).ok());
    known.unwrap_or(APPLY_VERSION).min(TEST_APPLY_VERSION)
}

/// Half of the processors, because the network threads have the others.
fn apply_threads() -> usize {
    std::thread::available_parallelism().map_or(1, |processors| (processors.get() / 2).clamp(1, 16))
}

/// The timing and the budgets of consensus and of maintenance.
pub(super) fn tuning(settings: &Settings, memory: MemoryLimit) -> NodeTuning {
    let ticks = |number: u64| u32::try_from(number).unwrap_or(u32::MAX);
    let fitted = memory.tuning();
    NodeTuning {
        tick: Duration::from_millis(settings.tick_ms),
        ticks: Ticks {
            heartbeat: ticks(settings.heartbeat_ticks),
            election_min: ticks(settings.election_ticks_min),
            election_max: ticks(settings.election_ticks_max),
            ..Ticks::default()
        },
        limits: CoreLimits { write_ahead_bytes: settings.write_ahead_bytes, ..fitted.limits },
        checkpoints: CheckpointPace {
            bytes: settings.checkpoint_bytes.unwrap_or(fitted.checkpoints.bytes),
            interval: Duration::from_secs(settings.checkpoint_seconds),
        },
        apply: ParallelApply {
            threads: settings.apply_threads.map_or_else(apply_threads, narrow),
            ..fitted.apply
        },
        raft_log: EngineLogOptions { prefill_bytes: settings.prefill_bytes, ..fitted.raft_log },
        reserve_bytes: settings.reserve_bytes,
        free_bytes_min: 2 * settings.reserve_bytes,
        apply_version_max: apply_version_max(settings),
        leader_delay: Duration::from_secs(settings.leader_delay_seconds),
        retention_pause: Duration::from_millis(settings.maintenance_interval_ms),
        scrub_interval: Duration::from_secs(settings.scrub_days.saturating_mul(86_400)),
        scrub_pace: ScrubPace {
            bytes_per_second_max: settings.scrub_bandwidth,
            busy_percent_max: u32::try_from(settings.scrub_busy_percent).unwrap_or(u32::MAX),
        },
        ..fitted
    }
}
