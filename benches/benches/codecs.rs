//! `cargo bench -p tidelog-benches -- codecs`: see `tidelog_benches::codecs`.

use std::process::ExitCode;

fn main() -> ExitCode {
    tidelog_benches::run(tidelog_benches::Bench::Codecs, env!("CARGO_TARGET_TMPDIR"))
}
