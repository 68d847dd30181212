//! Pure state machines. The caller owns the clock and the I/O, and steps them.

pub mod checkpoint;
