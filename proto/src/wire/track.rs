//! Conversions of the operators that follow objects.

use super::fault::{columns, narrow, required};
use super::generated::plan as wire;
use super::message::message;
use crate::plan::{Crossings, Track, TrackerSettings};

message!(Track { keys: columns, time: narrow, objects: narrow, settings: required });
message!(TrackerSettings { min_score, min_frames, keep_ms });
message!(Crossings { keys: columns, time: narrow, x: narrow, y: narrow, margin, keep_ms });
