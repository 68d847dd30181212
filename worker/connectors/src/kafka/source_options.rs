//! `'connector' = 'kafka'` and `'upsert-kafka'` as sources: the topics, the start and end offsets, and the formats of
//! key and value. Option names and meanings are Flink's, except that `isolation.level` defaults to `read_committed`;
//! Flink's default also reads aborted records.

use super::options::{
    FORMAT, KEY_FIELDS, KEY_FORMAT, KEY_PREFIX, TOPIC, VALUE_FIELDS, VALUE_FORMAT, parse_client_options,
};
use ef_formats::options as format_options;
use ef_proto::connector::{
    DebeziumMetadata, ERROR_TABLE, KafkaBoundedMode, KafkaKeyOptions, KafkaOffsetReset, KafkaSourceOptions,
    KafkaStartupMode, KafkaTopics, OptionError, OptionSpec, TableFormat, TableOptions, units,
};
use ef_proto::schema::{DataType, Field, Schema};
use std::collections::BTreeMap;

pub(super) const PATTERN: OptionSpec = OptionSpec::new(
    "topic-pattern",
    "a regular expression",
    "Replaces 'topic': reads all topics whose whole names match this pattern, except internal topics.",
);
pub(super) const GROUP: OptionSpec = OptionSpec::new(
    "properties.group.id",
    OptionSpec::TEXT,
    "Consumer group to which the offsets of completed checkpoints are committed.",
);
pub(super) const RESET: OptionSpec = OptionSpec::new(
    "properties.auto.offset.reset",
    "'earliest', 'latest' or 'none'",
    "Where to resume when an offset no longer exists; with none the job fails.",
)
.or("none");
pub(super) const DISCOVERY: OptionSpec = OptionSpec::new(
    "scan.topic-partition-discovery.interval",
    "a duration like '5 min', '30 s', or '0' for never",
    "How often new partitions and topics are looked for.",
)
.or("5 min");

/// A group of Kafka table options that together define either the start offsets or the end offsets of the partitions.
pub(super) struct OffsetOptionGroup {
    pub mode: OptionSpec,
    pub timestamp: OptionSpec,
    pub offsets: OptionSpec,
}

const TIMESTAMP: &str = "milliseconds since 1970 like '1773471540000'";
const OFFSETS: &str = "offsets like 'partition:0,offset:42;partition:1,offset:300'";
pub(super) const STARTUP: OffsetOptionGroup = OffsetOptionGroup {
    mode: OptionSpec::new(
        "scan.startup.mode",
        "'earliest-offset', 'latest-offset', 'group-offsets', 'timestamp' or 'specific-offsets'",
        "Where the job begins to read on its first start; later starts resume from a checkpoint.",
    )
    .or("group-offsets"),
    timestamp: OptionSpec::new(
        "scan.startup.timestamp-millis",
        TIMESTAMP,
        "Record timestamp that selects the offsets when the mode is timestamp.",
    ),
    offsets: OptionSpec::new(
        "scan.startup.specific-offsets",
        OFFSETS,
        "Offset of each partition when the mode is specific-offsets.",
    ),
};
pub(super) const BOUNDED: OffsetOptionGroup = OffsetOptionGroup {
    mode: OptionSpec::new(
        "scan.bounded.mode",
        "'unbounded', 'latest-offset', 'group-offsets', 'timestamp' or 'specific-offsets'",
        "Offsets at which the source stops reading, which makes the table bounded.",
    )
    .or("unbounded"),
    timestamp: OptionSpec::new(
        "scan.bounded.timestamp-millis",
        TIMESTAMP,
        "Record timestamp that selects the offsets when the mode is timestamp.",
    ),
    offsets: OptionSpec::new(
        "scan.bounded.specific-offsets",
        OFFSETS,
        "Offset of each partition when the mode is specific-offsets.",
    ),
};

/// METADATA columns of a Kafka table.
pub const METADATA: &[&str] =
    &["topic", "partition", "offset", "timestamp", "timestamp-type", "headers", "leader-epoch", "key"];

/// Checks the type of a METADATA column. Returns the accepted types on a mismatch, otherwise `None`.
pub fn metadata_refused(key: &str, field: &Field) -> Option<&'static str> {
    let (fits, accepted) = match (key, &field.ty) {
        ("topic" | "timestamp-type", ty) => (*ty == DataType::String, "STRING"),
        ("partition", ty) => (matches!(ty, DataType::Int32 | DataType::Int64), "INT or BIGINT"),
        ("offset", ty) => (*ty == DataType::Int64, "BIGINT"),
        ("timestamp", ty) => {
            (ty.is_timestamp() || *ty == DataType::Int64, "TIMESTAMP_LTZ(3), TIMESTAMP(3) or BIGINT (milliseconds)")
        }
        ("headers", DataType::Map(name, value)) => {
            (**name == DataType::String && matches!(**value, DataType::Bytes | DataType::String), HEADERS)
        }
        ("headers", _) => (false, HEADERS),
        ("leader-epoch", ty) => {
            (field.nullable && matches!(ty, DataType::Int32 | DataType::Int64), "INT or BIGINT that may be NULL")
        }
        ("key", ty) => {
            (field.nullable && matches!(ty, DataType::Bytes | DataType::String), "BYTES or STRING that may be NULL")
        }
        (_, ty) => return DebeziumMetadata::from_key(key)?.check_type(ty).err(),
    };
    (!fits).then_some(accepted)
}

const HEADERS: &str = "MAP<STRING, BYTES>";

/// Parses the source and the format of record values. `upsert` is the primary key of an 'upsert-kafka' table.
pub(super) fn parse_source_options(
    options: &mut TableOptions,
    physical: &Schema,
    upsert: Option<&[String]>,
) -> Result<(KafkaSourceOptions, TableFormat), OptionError> {
    let topics = topics(options)?;
    let group = GROUP.take(options).filter(|group| !group.is_empty());
    let reset = RESET.choice(
        options,
        [("earliest", Some(KafkaOffsetReset::Earliest)), ("latest", Some(KafkaOffsetReset::Latest)), ("none", None)],
    )?;
    let client = parse_client_options(options)?;
    let startup = match upsert {
        // An upsert-kafka table is always read from the beginning, because a key's current row may be the oldest record.
        Some(_) => KafkaStartupMode::Earliest,
        None => startup(options)?,
    };
    let bounded = bounded(options)?;
    let needs_group = [
        (STARTUP.mode, matches!(startup, KafkaStartupMode::Group)),
        (BOUNDED.mode, matches!(bounded, KafkaBoundedMode::Group)),
    ];

    if let Some((mode, _)) = needs_group.iter().find(|(_, needs)| *needs && group.is_none()) {
        let default = if mode.default == Some("group-offsets") { " (the default)" } else { "" };
        let what = format!(
            "option '{}' is 'group-offsets'{default}, which needs a consumer group; set \
             'properties.group.id', or choose another mode",
            mode.name
        );
        return Err(mode.error(options, what));
    }

    let several = !matches!(&topics, KafkaTopics::Names(names) if names.len() == 1);
    for (offsets, specific) in [
        (STARTUP.offsets, matches!(startup, KafkaStartupMode::Offsets(_))),
        (BOUNDED.offsets, matches!(bounded, KafkaBoundedMode::Offsets(_))),
    ] {
        if specific && several {
            let what = format!(
                "option '{}' is for a table of one topic, but this table may read several; choose a mode \
                 other than 'specific-offsets'",
                offsets.name
            );
            return Err(offsets.error(options, what));
        }
    }

    let discovery_ms = Some(DISCOVERY.duration_ms(options)?).filter(|ms| *ms > 0);
    // As in Flink, a bounded source does not discover new partitions, or it might never end.
    let discovery_ms = discovery_ms.filter(|_| bounded == KafkaBoundedMode::Unbounded);
    let (key, value_has_key, value) = formats(options, physical, upsert)?;

    // Skip the `sink.` options: the table may also be written, and the sink's parser checks them.
    options.with_prefix("sink.");
    Ok((KafkaSourceOptions { client, topics, group, reset, startup, bounded, discovery_ms, key, value_has_key }, value))
}

fn topics(options: &mut TableOptions) -> Result<KafkaTopics, OptionError> {
    let expected = TOPIC.accepts;
    let pattern = PATTERN.take(options);
    let Some(names) = TOPIC.take(options) else {
        let what = format!("option 'topic' is missing, expected {expected}; or set 'topic-pattern' instead");
        return pattern.map(KafkaTopics::Pattern).ok_or_else(|| TOPIC.error(options, what));
    };

    if pattern.is_some() {
        let what = "options 'topic' and 'topic-pattern' are both given, expected one of them";
        return Err(PATTERN.error(options, what));
    }

    let legal = |name: &&str| {
        let plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
        !name.is_empty() && name.len() <= 249 && *name != "." && *name != ".." && name.chars().all(plain)
    };
    let mut list: Vec<&str> = names.split(';').map(str::trim).collect();
    if let Some(wrong) = list.iter().find(|name| !legal(name)) {
        let what = format!("option 'topic': a topic cannot be called '{wrong}', expected {expected}");
        return Err(TOPIC.error(options, what));
    }

    list.sort();
    list.dedup();
    Ok(KafkaTopics::Names(list.into_iter().map(str::to_owned).collect()))
}

fn startup(options: &mut TableOptions) -> Result<KafkaStartupMode, OptionError> {
    let mode = STARTUP.mode.text(options)?;
    let timestamp = STARTUP.timestamp(options, &mode)?;
    let offsets = STARTUP.offsets(options, &mode)?;
    Ok(match (mode.as_str(), timestamp, offsets) {
        ("earliest-offset", ..) => KafkaStartupMode::Earliest,
        ("latest-offset", ..) => KafkaStartupMode::Latest,
        ("group-offsets", ..) => KafkaStartupMode::Group,
        ("timestamp", Some(ms), _) => KafkaStartupMode::Timestamp(ms),
        ("specific-offsets", _, Some(offsets)) => KafkaStartupMode::Offsets(offsets),
        _ => return Err(STARTUP.mode.unaccepted(options, &mode)),
    })
}

fn bounded(options: &mut TableOptions) -> Result<KafkaBoundedMode, OptionError> {
    let mode = BOUNDED.mode.text(options)?;
    let timestamp = BOUNDED.timestamp(options, &mode)?;
    let offsets = BOUNDED.offsets(options, &mode)?;
    Ok(match (mode.as_str(), timestamp, offsets) {
        ("unbounded", ..) => KafkaBoundedMode::Unbounded,
        ("latest-offset", ..) => KafkaBoundedMode::Latest,
        ("group-offsets", ..) => KafkaBoundedMode::Group,
        ("timestamp", Some(ms), _) => KafkaBoundedMode::Timestamp(ms),
        ("specific-offsets", _, Some(offsets)) => KafkaBoundedMode::Offsets(offsets),
        _ => return Err(BOUNDED.mode.unaccepted(options, &mode)),
    })
}

impl OffsetOptionGroup {
    /// Checks that `option`, which belongs to the Kafka startup or bounded mode `of`, is set exactly if that mode is
    /// chosen. Returns whether it is set.
    fn belongs(
        &self,
        options: &mut TableOptions,
        option: &OptionSpec,
        mode: &str,
        of: &str,
    ) -> Result<bool, OptionError> {
        let key = option.name;
        let mode_key = self.mode.name;
        if mode == of {
            let what =
                format!("option '{key}' is missing, expected {}, because '{mode_key}' is '{of}'", option.accepts);
            return option.peek(options).map(|_| true).ok_or_else(|| option.error(options, what));
        }

        match option.take(options) {
            Some(_) => {
                let what = format!(
                    "option '{key}' is given and '{mode_key}' is '{mode}', but only the mode '{of}' uses \
                     this option"
                );
                Err(option.error(options, what))
            }
            None => Ok(false),
        }
    }

    fn timestamp(&self, options: &mut TableOptions, mode: &str) -> Result<Option<i64>, OptionError> {
        if !self.belongs(options, &self.timestamp, mode, "timestamp")? {
            return Ok(None);
        }
        self.timestamp.read(options, |text| units::parse_number(text).filter(|ms: &i64| *ms >= 0))
    }

    fn offsets(&self, options: &mut TableOptions, mode: &str) -> Result<Option<Vec<(i32, i64)>>, OptionError> {
        if !self.belongs(options, &self.offsets, mode, "specific-offsets")? {
            return Ok(None);
        }

        self.offsets.read(options, |text| {
            let mut offsets = BTreeMap::new();
            for pair in text.split(';').map(str::trim).filter(|pair| !pair.is_empty()) {
                let (partition, offset) = pair.split_once(',')?;
                let partition: i32 = partition.trim().strip_prefix("partition:")?.trim().parse().ok()?;
                let offset: i64 = offset.trim().strip_prefix("offset:")?.trim().parse().ok()?;
                if partition < 0 || offset < 0 || offsets.insert(partition, offset).is_some() {
                    return None;
                }
            }
            (!offsets.is_empty()).then(|| offsets.into_iter().collect())
        })
    }
}

/// The key of 'upsert-kafka' is the PRIMARY KEY.
fn upsert_key(options: &mut TableOptions, primary_key: &[String]) -> Result<String, OptionError> {
    if primary_key.is_empty() {
        let what =
            "connector 'upsert-kafka' needs PRIMARY KEY (…) NOT ENFORCED to identify the row that an update replaces";
        return Err(options.error("connector", what.into()));
    }

    if KEY_FIELDS.take(options).is_some() {
        let what =
            "option 'key.fields' is given, but 'upsert-kafka' takes its key from the PRIMARY KEY; remove the option";
        return Err(KEY_FIELDS.error(options, what));
    }

    if KEY_FORMAT.peek(options).is_none() {
        let what = "option 'key.format' is missing, expected a format for the columns of PRIMARY KEY";
        return Err(KEY_FORMAT.error(options, what));
    }
    Ok(primary_key.join(";"))
}

/// Returns the key's format and columns, whether the value also has those columns, and the value's format.
fn formats(
    options: &mut TableOptions,
    physical: &Schema,
    upsert: Option<&[String]>,
) -> Result<(Option<KafkaKeyOptions>, bool, TableFormat), OptionError> {
    let names = match upsert {
        Some(primary_key) => Some(upsert_key(options, primary_key)?),
        None => KEY_FIELDS.take(options),
    };
    let has_key = KEY_FORMAT.peek(options).is_some();
    let prefix = KEY_PREFIX.take(options).unwrap_or_default();
    let except = VALUE_FIELDS.choice(options, [("ALL", false), ("EXCEPT_KEY", true)])?;

    let names = match (has_key, names) {
        (true, None) => {
            let what = "option 'key.fields' is missing, expected the columns of the key like 'device;line', because \
                        'key.format' is given";
            return Err(KEY_FIELDS.error(options, what));
        }
        (false, Some(_)) => {
            let what = "option 'key.format' is missing, expected the format of the key, because 'key.fields' is given";
            return Err(KEY_FORMAT.error(options, what));
        }
        (_, names) => names,
    };

    if !prefix.is_empty() && !except {
        // A key prefix requires `'value.fields-include' = 'EXCEPT_KEY'`. Otherwise a key column would also be in the
        // record's value, where it is unclear whether its name has the prefix.
        let what = "option 'key.fields-prefix' is given, which requires 'value.fields-include' = 'EXCEPT_KEY'";
        return Err(KEY_PREFIX.error(options, what));
    }

    let mut columns: Vec<usize> = Vec::new();
    for name in names.iter().flat_map(|names| names.split(';')).map(str::trim) {
        let Some(column) = physical.index_of(name) else {
            let known: Vec<String> = physical.fields.iter().map(|field| format!("'{}'", field.name)).collect();
            let what = format!(
                "option 'key.fields': there is no column '{name}', expected one or more of {}",
                known.join(", ")
            );
            return Err(KEY_FIELDS.error(options, what));
        };

        if !name.starts_with(&prefix) {
            let what =
                format!("option 'key.fields': column '{name}' does not begin with 'key.fields-prefix' '{prefix}'");
            return Err(KEY_FIELDS.error(options, what));
        }

        if columns.contains(&column) {
            return Err(KEY_FIELDS.error(options, format!("option 'key.fields': column '{name}' is named twice")));
        }
        columns.push(column);
    }

    let of_key = |column: &usize| columns.contains(column);
    let key = if has_key {
        let fields = columns.iter().map(|column| {
            let field = &physical.fields[*column];
            Field { name: field.name[prefix.len()..].to_owned(), ..field.clone() }
        });
        let fields = Schema::new(fields.collect());
        let format = options.scoped("key.", |options| format_options::source(options, &fields))?;
        if format.reads_changelog() {
            let what =
                "option 'key.format': a changelog cannot be a key; use an insert-only format like 'raw' or 'json'";
            return Err(KEY_FORMAT.error(options, what));
        }
        Some(format)
    } else {
        None
    };

    let in_value = (0..physical.len()).filter(|column| !except || !of_key(column));
    let value = Schema::new(in_value.map(|column| physical.fields[column].clone()).collect());
    let mut format = match (VALUE_FORMAT.peek(options).is_some(), FORMAT.peek(options).is_some()) {
        (true, true) => {
            let what = "options 'format' and 'value.format' are both given, expected one of them";
            return Err(VALUE_FORMAT.error(options, what));
        }
        (true, false) => options.scoped("value.", |options| format_options::source(options, &value))?,
        (false, _) => format_options::source(options, &value)?,
    };

    if upsert.is_some() && format.reads_changelog() {
        let what = "option 'value.format': 'upsert-kafka' replaces rows by key and cannot read a changelog format; use \
         an insert-only format like 'json'";
        return Err(VALUE_FORMAT.error(options, what));
    }

    let mut key = key.map(|format| KafkaKeyOptions { format, columns, prefix });
    if ERROR_TABLE.peek(options).is_some() {
        format.skip_errors();
        key.iter_mut().for_each(|key| key.format.skip_errors());
    }

    // As in Flink, columns that are in both key and value are read from the value.
    let value_has_key = key.is_some() && !except;
    Ok((key, value_has_key, format))
}

#[cfg(test)]
mod tests;
