//! `tidelog`: the command line.
//!
//! Each command is a module in `commands` that prints its result through `output::Output`. `local`
//! manages clusters on this machine: their processes and files. `commands::segment` reads data
//! directories without a node. `bench kafka` is a Kafka client. All other commands use only the client
//! library.
//!
//! The public modules also serve the benchmarks (`benches`) and the chaos test (`testing/chaos`).

mod arguments;
pub mod checker;
mod commands;
mod confirm;
mod doctor;
pub mod error;
mod examples;
pub mod files;
pub mod ledger;
pub mod local;
mod log_names;
mod master_keys;
pub mod measure;
mod online;
mod outcome;
mod output;
mod owners;
mod profiles;
mod progress;
pub mod signals;
mod times;
mod values;

use std::process::ExitCode;

use clap::FromArgMatches as _;
use clap::parser::ValueSource;
use serde_json::json;

use arguments::{Arguments, Command};
use commands::access::{acl, quota, token, user};
use commands::{
    backup, bench, certs, channel, cluster, consume, cursor, demo, dev, events, explain, group, health,
    import, mirror, produce, restore, segment, status, transaction,
};
use error::CliError;
use online::Timeouts;
use output::Output;

/// Runs the command in the arguments of this process.
pub fn main() -> ExitCode {
    let matches = examples::command_line().get_matches();
    let names_profile = matches.value_source("profile") == Some(ValueSource::CommandLine);
    let arguments = Arguments::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    let output = Output::new(arguments.json, arguments.command.has_side_effects());
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
    let result = runtime.map_err(|source| CliError::Runtime { source }).and_then(|runtime| {
        let tells_name = !arguments.json && arguments.command.is_followed_by_name();
        let command = Box::pin(run(arguments, names_profile, &output));
        let result = runtime.block_on(async {
            if tells_name { online::tell_name_after(command).await } else { command.await }
        });
        // A blocked read of standard input cannot be interrupted, so the process does not wait for it.
        runtime.shutdown_background();
        result
    });

    match result.and_then(|()| output.check_written()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            output.fail(&error);
            error.exit_code()
        }
    }
}

async fn run(arguments: Arguments, names_profile: bool, output: &Output) -> Result<(), CliError> {
    let profile = profiles::resolve(arguments.profile, arguments.command.uses_selected_profile())?;
    let profile = profile.as_deref();
    profile.map_or(Ok(()), |profile| cluster::named::check(&arguments.command, profile, names_profile))?;

    let client = || online::reach(profile, Timeouts::Work);
    match arguments.command {
        Command::Dev(flags) => Box::pin(dev::run(flags, output)).await,
        Command::DevGuard(leftovers) => dev::guard::run(leftovers).await,
        Command::Up(up) => commands::local::up(up, output).await,
        Command::Down(down) => commands::local::down(down, output).await,
        Command::RestartNode(restart) => commands::local::restart_node(restart, output).await,
        Command::Demo(demo) => Box::pin(demo::run(demo, output)).await,
        Command::Bench(bench) => Box::pin(bench::run(bench, profile, output)).await,
        Command::Certs(certs) => Box::pin(certs::run(certs, profile, output)).await,
        Command::Keys(command) => Box::pin(commands::keys::run(command, profile, output)).await,
        Command::Profile(command) => profiles::command::run(command, output),
        Command::Health(flags) => Box::pin(health::run(flags, profile, output)).await,
        Command::Doctor(flags) => Box::pin(doctor::run(flags, profile, output)).await,
        Command::Events(flags) => events::run(flags, &client().await?, output).await,
        Command::Connections(asked) => commands::clients::connections(asked, &client().await?, output).await,
        Command::Status { groups } => Box::pin(status::run(groups, profile, output)).await,
        Command::Cluster(cluster) => Box::pin(cluster::run(cluster, profile, output)).await,
        Command::Channel(channel) => channel::run(channel, &client().await?, output).await,
        Command::Produce(produce) => produce::run(produce, profile, output).await,
        Command::Consume(consume) => consume::run(consume, &client().await?, output).await,
        Command::Work(_) if group::work::init::is_process_1() => group::work::init::run().await,
        Command::WorkGuard => group::work::guard::run().await.map_err(|source| CliError::Runtime { source }),
        Command::Work(work) => Box::pin(group::work::run(work, &client().await?, output)).await,
        Command::Cursor(cursor) => cursor::run(cursor, &client().await?, output).await,
        Command::Group(group) => group::run(group, &client().await?, output).await,
        Command::Transaction(command) => Box::pin(transaction::run(command, &client().await?, output)).await,
        Command::User(user) => user::run(user, &client().await?, output).await,
        Command::Token(token) => token::run(token, &client().await?, output).await,
        Command::Acl(acl) => acl::run(acl, &client().await?, output).await,
        Command::Quota(quota) => quota::run(quota, &client().await?, output).await,
        Command::Import(import) => Box::pin(import::run(import, &client().await?, output)).await,
        Command::Backup(backup) => Box::pin(backup::run(backup, profile, names_profile, output)).await,
        Command::Restore(restore) => {
            Box::pin(restore::run(restore, &online::reach(profile, Timeouts::Copy).await?, output)).await
        }
        Command::Mirror(command) => {
            Box::pin(mirror::run(command, &online::reach(profile, Timeouts::Copy).await?, output)).await
        }
        Command::Segment(segment) => segment::run(segment, output),
        Command::Explain { code } => explain::run(code, output),
        Command::Version => {
            let version = env!("CARGO_PKG_VERSION");
            let os = std::env::consts::OS;
            let arch = std::env::consts::ARCH;
            let json = json!({ "version": version, "os": os, "arch": arch });
            output.show(&format!("tidelog {version} ({os} {arch})"), &json);
            Ok(())
        }
        Command::Manual { dir } => clap_mangen::generate_to(examples::command_line(), &dir)
            .map_err(files::failed(&dir, "write the manual pages")),
        Command::Completions { shell } => {
            output.set_answered();
            clap_complete::generate(shell, &mut examples::command_line(), "tidelog", &mut std::io::stdout());
            Ok(())
        }
    }
}
