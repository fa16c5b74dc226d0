//! Tests of the core: several cores, logs in memory, and a network that the test controls.

mod backlog;
mod catch_up;
mod changes;
mod cluster;
mod flow_control;
mod hibernation;
mod hostile;
mod leader_transfer;
mod mem_log;
mod members;
mod memory;
mod pace;
mod rows;
mod scenarios;
mod schedules;
mod slow_machines;
mod snapshots;
mod stalls;
mod starts;
