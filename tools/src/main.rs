//! The tidelog command line.

use std::process::ExitCode;

fn main() -> ExitCode {
    tidelog_tools::main()
}
