//! Tests of the archive through its public API: uploads that die, damaged objects, and two histories.

#[cfg(test)]
mod checkpoints;
#[cfg(test)]
mod damage;
#[cfg(test)]
mod directory;
#[cfg(test)]
mod faults;
#[cfg(test)]
mod histories;
#[cfg(test)]
mod races;
#[cfg(test)]
mod reading;
#[cfg(test)]
mod replays;
#[cfg(test)]
mod store;
#[cfg(test)]
mod uploads;
#[cfg(test)]
mod world;
