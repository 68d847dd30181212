//! Protobuf conversions of the options of the format `json`.

use super::enumeration::known;
use super::generated::plan as wire;
use super::message::message;
use crate::connector::{JsonOptions, TimeParseOptions};

message!(JsonOptions {
    on_error, timestamps, spelling: TimeParseOptions { date_order, epoch_unit }, charset, records, senml, non_finite,
    needs_all, items,
} => Json {
    on_error: known, timestamps: known, date_order: optional(known), epoch_unit: optional(known),
    charset: or_default(known), records, senml, non_finite: optional(known), needs_all, items,
});
