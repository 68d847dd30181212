//! EdgeFlow's end-to-end tests: one folder per tier, one folder per subject inside, and one file per guarantee. A tier may
//! use the helpers of the tiers before it.

#![expect(clippy::disallowed_methods, reason = "tests wait for processes")]

#[cfg(feature = "full")]
mod full;
#[cfg(feature = "full")]
mod long;
mod quick;
