//! Snapshots between two data directories on simulated disks.

mod any_source;
mod formats;
mod hostile;
mod installation;
mod obsolete;
mod repair;
mod site;
mod transfers;
