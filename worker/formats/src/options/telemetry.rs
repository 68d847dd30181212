//! Describes and parses the options of the formats of devices, such as `influx` and `sparkplug`.

use super::common::{FORMAT, IGNORE_ERRORS, on_error};
use super::time_parsing;
use super::time_parsing::EPOCH_UNIT;
use ef_proto::connector::IMAGE_FORMAT;
use ef_proto::connector::SparkplugOptions;
use ef_proto::connector::TelemetryFormat;
use ef_proto::connector::TelemetryOptions;
use ef_proto::connector::{OnError, OptionSpec};
use ef_proto::connector::{OptionError, TableOptions};
use ef_proto::schema::{DataType, Schema};

const PRECISION: OptionSpec = OptionSpec::new(
    "precision",
    "'s', 'ms', 'us' or 'ns'",
    "Unit of the timestamps; if unset, it is inferred from their magnitude.",
);
const PATTERN: OptionSpec = OptionSpec::new(
    "pattern",
    "'combined', 'common', or an nginx log_format like '$remote_addr [$time_local] $status'",
    "Layout of a line; its variables are the names of the columns.",
)
.or("combined");

const COMMANDS: OptionSpec = OptionSpec::new(
    "include-commands",
    OptionSpec::FLAG,
    "Whether NCMD and DCMD messages produce rows. Their values are requested, not measured.",
)
.or("true");
const ON_GAP: OptionSpec = OptionSpec::new(
    "on-gap",
    "'forget-aliases' or 'keep-aliases'",
    "Whether an edge node's aliases are still used after lost messages. Keeping them is safe only if they never \
     change.",
)
.or("forget-aliases");
const REBIRTH: OptionSpec = OptionSpec::new(
    "request-rebirth",
    OptionSpec::FLAG,
    "Sends the command Node Control/Rebirth to an edge node whose birth may have been missed.",
)
.or("false");

pub const INFLUX_OPTIONS: &[&OptionSpec] = &[&PRECISION, &IGNORE_ERRORS];
pub const CBOR_OPTIONS: &[&OptionSpec] = &[&EPOCH_UNIT, &IGNORE_ERRORS];
pub const ACCESS_LOG_OPTIONS: &[&OptionSpec] = &[&PATTERN, &IGNORE_ERRORS];
pub const SPARKPLUG_OPTIONS: &[&OptionSpec] = &[&COMMANDS, &ON_GAP, &REBIRTH, &IGNORE_ERRORS];
pub const EDGEX_OPTIONS: &[&OptionSpec] = &[&IGNORE_ERRORS];

const SKIP_IMAGES: OptionSpec = OptionSpec::new(
    "ignore-parse-errors",
    OptionSpec::FLAG,
    "An image that is truncated, too large or of another format is skipped and counted, instead of failing the job.",
)
.or("true");
pub const IMAGE_OPTIONS: &[&OptionSpec] = &[&SKIP_IMAGES];

/// Checks that a table of images has one BYTES column and no other physical one, and returns its policy for bad images.
pub fn image_source(options: &mut TableOptions, physical: &Schema) -> Result<OnError, OptionError> {
    if !matches!(&physical.fields[..], [image] if image.ty == DataType::Bytes) {
        return Err(
            FORMAT.error(options, "format 'image' needs one BYTES column; all others must be METADATA or computed")
        );
    }
    bad_images(options)
}

/// The policy for images that cannot be read.
pub fn bad_images(options: &mut TableOptions) -> Result<OnError, OptionError> {
    Ok(if SKIP_IMAGES.of_format(IMAGE_FORMAT).flag(options)? { OnError::Skip } else { OnError::Fail })
}

/// The columns that `edgex` offers, in the order in which its decoder produces them.
pub const EDGEX_COLUMNS: [&str; 14] = [
    "deviceName",
    "profileName",
    "sourceName",
    "resourceName",
    "origin",
    "valueType",
    "value",
    "units",
    "binaryValue",
    "mediaType",
    "objectValue",
    "tags",
    "id",
    "eventId",
];
/// The columns that `sparkplug` offers, in the order in which its decoder produces them.
pub const SPARKPLUG_COLUMNS: [&str; 13] = [
    "group_id",
    "edge_node_id",
    "device_id",
    "message_type",
    "seq",
    "name",
    "alias",
    "timestamp",
    "datatype",
    "value",
    "is_historical",
    "is_transient",
    "quality",
];
/// The columns into which `access-log` splits the variable `request`.
pub const REQUEST_PARTS: [&str; 3] = ["request_method", "request_uri", "server_protocol"];

const COMMON: &str = "$remote_addr $remote_ident $remote_user [$time_local] \"$request\" $status $body_bytes_sent";

/// The position of `column` among a format's fixed columns. Case and underscores are ignored, so `device_name` is `deviceName`.
pub fn position_of(column: &str, offered: &[&str]) -> Option<usize> {
    let plain = |name: &str| name.replace('_', "").to_ascii_lowercase();
    offered.iter().position(|name| plain(name) == plain(column))
}

/// Splits an nginx `log_format` into its leading literal, and each variable with the literal that follows it.
pub fn log_format_pieces(pattern: &str) -> Option<(&str, Vec<(&str, &str)>)> {
    let mut pieces = pattern.split('$');
    let leading = pieces.next()?;
    let name_end = |piece: &str| piece.find(|c: char| !c.is_ascii_alphanumeric() && c != '_').unwrap_or(piece.len());
    let variables: Vec<(&str, &str)> = pieces.map(|piece| piece.split_at(name_end(piece))).collect();
    let are_separated = variables.split_last()?.1.iter().all(|(_, literal)| !literal.is_empty());
    (are_separated && variables.iter().all(|(name, _)| !name.is_empty())).then_some((leading, variables))
}

/// The columns that a `log_format` offers: its variables, then [`REQUEST_PARTS`] if it has `$request`.
pub fn log_format_columns(pattern: &str) -> Vec<&str> {
    let mut names: Vec<&str> =
        log_format_pieces(pattern).into_iter().flat_map(|(_, all)| all).map(|(name, _)| name).collect();
    if names.contains(&"request") {
        names.extend(REQUEST_PARTS);
    }
    names
}

pub(super) fn parse(
    options: &mut TableOptions,
    format: TelemetryFormat,
    physical: &Schema,
) -> Result<TelemetryOptions, OptionError> {
    let name = format.name();
    let on_error =
        if format == TelemetryFormat::Image { image_source(options, physical)? } else { on_error(options, name)? };
    let mut parsed = TelemetryOptions {
        format,
        on_error,
        epoch_unit: None,
        pattern: String::new(),
        sparkplug: SparkplugOptions::default(),
    };

    let offered = match format {
        TelemetryFormat::Image => return Ok(parsed),
        TelemetryFormat::Influx => {
            parsed.epoch_unit = PRECISION.of_format(name).one_of(options, time_parsing::UNITS)?;
            return Ok(parsed);
        }
        TelemetryFormat::Cbor => {
            parsed.epoch_unit = time_parsing::epoch_unit(options, name)?;
            return Ok(parsed);
        }
        TelemetryFormat::Edgex => EDGEX_COLUMNS.to_vec(),
        TelemetryFormat::Sparkplug => {
            parsed.sparkplug = parse_sparkplug(options, name)?;
            SPARKPLUG_COLUMNS.to_vec()
        }
        TelemetryFormat::AccessLog => {
            parsed.pattern = PATTERN.of_format(name).get(options, |text| match text {
                "common" => Some(COMMON.into()),
                "combined" => Some(format!("{COMMON} \"$http_referer\" \"$http_user_agent\"")),
                _ => log_format_pieces(text).map(|_| text.into()),
            })?;
            log_format_columns(&parsed.pattern)
        }
    };

    if let Some(field) = physical.fields.iter().find(|field| position_of(&field.name, &offered).is_none()) {
        let what =
            format!("option 'format': '{name}' has no column `{}`; accepted: {}", field.name, offered.join(", "));
        return Err(FORMAT.error(options, what));
    }
    Ok(parsed)
}

fn parse_sparkplug(options: &mut TableOptions, format: &str) -> Result<SparkplugOptions, OptionError> {
    Ok(SparkplugOptions {
        skips_commands: !COMMANDS.of_format(format).flag(options)?,
        keeps_aliases: ON_GAP.of_format(format).choice(options, [("forget-aliases", false), ("keep-aliases", true)])?,
        requests_rebirth: REBIRTH.of_format(format).flag(options)?,
        is_partial: false,
    })
}
