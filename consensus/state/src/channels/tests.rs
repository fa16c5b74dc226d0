//! Tests of channels.

mod added;
mod changes;
mod continued;
mod ends;
mod restored;
