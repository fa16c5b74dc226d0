//! Records, a load generator, statistics and the report of all measurements.

pub mod figures;
pub mod load;
pub mod payload;
pub mod report;
pub mod usage;
