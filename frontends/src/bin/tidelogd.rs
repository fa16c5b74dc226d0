//! The tidelog server.

use std::process::ExitCode;

fn main() -> ExitCode {
    tidelog_frontends::run()
}
