//! `'connector' = 'kafka'` and `'upsert-kafka'` as sinks, with Flink's options.
//!
//! Flink lacks `'sink.spool.max-size'`, `'sink.marker-lost'` and `'sink.allow-output-rewind'`, and its default of
//! `'sink.delivery-guarantee'` is `at-least-once`.

use super::options::{KEY_FIELDS, KEY_FORMAT, KEY_PREFIX, TOPIC, VALUE_FIELDS, VALUE_FORMAT, parse_client_options};
use ef_formats::options as format_options;
use ef_proto::connector::{
    DeliveryGuarantee, KafkaSinkOptions, MarkerLostPolicy, OptionError, OptionSpec, SinkPartitioner, TableFormat,
    TableOptions, word_in_any_case,
};
use ef_proto::schema::Schema;

pub(super) const GUARANTEE: OptionSpec = OptionSpec::new(
    "sink.delivery-guarantee",
    "'exactly-once', 'at-least-once' or 'none'",
    "Delivery guarantee for readers of the topic when the job or a broker fails.",
)
.or("exactly-once");
pub(super) const PARTITIONER: OptionSpec = OptionSpec::new(
    "sink.partitioner",
    "'default', 'fixed' or 'round-robin'",
    "How rows are divided among partitions: by key as in Kafka's Java client, one partition for each subtask, or in \
     turn.",
)
.or("default");

/// All transactional ids of one installation share this prefix, so that ACLs can match them.
pub(super) const ID_PREFIX: OptionSpec = OptionSpec::new(
    "sink.transactional-id-prefix",
    "letters, digits, '.', '-' and '_', at most 100 characters",
    "Prefix of the sink's transactional ids and consumer groups.",
)
.or("edgeflow");
pub(super) const SPOOL_SIZE: OptionSpec = OptionSpec::new(
    "sink.spool.max-size",
    OptionSpec::SIZE,
    "Size of the rows that a subtask may buffer for Kafka before it backpressures its input.",
)
.or("1 gb");
pub(super) const MARKER_LOST: OptionSpec = OptionSpec::new(
    "sink.marker-lost",
    "'fail', 'assume-committed' or 'assume-lost'",
    "What to do if Kafka has lost the sink's progress marker: 'assume-committed' may lose rows, and 'assume-lost' \
     may duplicate them.",
)
.or("fail");
pub(super) const ALLOW_REWIND: OptionSpec = OptionSpec::new(
    "sink.allow-output-rewind",
    OptionSpec::FLAG,
    "Whether a job restored from an old checkpoint may write rows a second time that are already in Kafka.",
)
.or("false");

/// Parses the Kafka sink's options. `schema` excludes the row kind column `_op`. `primary_key` is as declared.
/// `changelog` is true if rows carry `_op`.
pub(super) fn parse_sink_options(
    options: &mut TableOptions,
    schema: &Schema,
    primary_key: &[String],
    changelog: bool,
    upsert: bool,
) -> Result<KafkaSinkOptions, OptionError> {
    let topic = TOPIC.accepting("the topic's name").text(options)?;
    if topic.is_empty() || topic.contains(';') || topic.len() > 249 {
        let option = TOPIC.accepting("the name of one topic (for a table that is written)");
        return Err(option.unaccepted(options, &topic));
    }

    let client = parse_client_options(options)?;
    let key_prefix = KEY_PREFIX.take(options).unwrap_or_default();
    let listed = KEY_FIELDS.take(options);
    let fields =
        |text: &str| text.split(';').map(str::trim).filter(|name| !name.is_empty()).map(String::from).collect();

    let key_fields: Vec<String> = match (&listed, upsert) {
        (Some(_), true) => {
            let what = "option 'key.fields' is given, but 'upsert-kafka' takes its key from the PRIMARY KEY; remove \
             the option";
            return Err(KEY_FIELDS.error(options, what));
        }
        (None, true) if primary_key.is_empty() => {
            let what = "connector 'upsert-kafka' needs PRIMARY KEY (…) NOT ENFORCED to identify the row that an \
             update replaces";
            return Err(options.error("connector", what.into()));
        }
        (None, true) => primary_key.to_vec(),
        (Some(text), false) => fields(text),
        (None, false) => Vec::new(),
    };

    if let Some(unknown) = key_fields.iter().find(|name| schema.index_of(name).is_none()) {
        let names: Vec<String> = schema.fields.iter().map(|field| format!("'{}'", field.name)).collect();
        let expected = format!("columns of the table: {}", names.join(", "));
        return Err(options.unaccepted(KEY_FIELDS.name, unknown, &expected));
    }

    if let Some(bare) = key_fields.iter().find(|name| !name.starts_with(&key_prefix)) {
        let what =
            format!("option 'key.fields': column '{bare}' does not begin with 'key.fields-prefix' '{key_prefix}'");
        return Err(KEY_FIELDS.error(options, what));
    }

    let value_has_key = VALUE_FIELDS.get(options, word_in_any_case([("ALL", true), ("EXCEPT_KEY", false)]))?;
    if !key_prefix.is_empty() && value_has_key {
        let what = "option 'key.fields-prefix' is given, which requires 'value.fields-include' = 'EXCEPT_KEY'";
        return Err(KEY_PREFIX.error(options, what));
    }

    let of = |names: &dyn Fn(&String) -> bool| {
        Schema::new(schema.fields.iter().filter(|field| names(&field.name)).cloned().collect())
    };
    let mut key_schema = of(&|name| key_fields.contains(name));
    if options.peek("key.avro-confluent.schema").is_some() {
        // The declared schema names the fields as they are written: without the prefix.
        key_schema.fields.iter_mut().for_each(|field| field.name.replace_range(..key_prefix.len(), ""));
    }

    let key_format = if KEY_FORMAT.peek(options).is_some() {
        let format = side(options, "key.", &key_schema, false, format!("{topic}-key"))?;
        if format.writes_changelog() {
            let what = "option 'key.format': a changelog cannot be a key; use an insert-only format like 'raw' \
                 or 'json'";
            return Err(KEY_FORMAT.error(options, what));
        }
        Some(format)
    } else {
        None
    };

    match (&key_format, key_fields.is_empty()) {
        (None, false) => {
            let what = if upsert { "PRIMARY KEY" } else { "'key.fields'" };
            let what = format!("option 'key.format' is missing, expected a format for the columns of {what}");
            return Err(KEY_FORMAT.error(options, what));
        }
        (Some(_), true) => {
            let what =
                "option 'key.fields' is missing: 'key.format' is given, so list the columns of the key".to_owned();
            return Err(KEY_FIELDS.error(options, what));
        }
        _ => {}
    }

    let value_schema = of(&|name| value_has_key || !key_fields.contains(name));
    let in_value = changelog && !upsert;
    let subject = format!("{topic}-value");
    let value_format = if VALUE_FORMAT.peek(options).is_some() {
        side(options, "value.", &value_schema, in_value, subject)?
    } else {
        format_options::parse_sink_format(options, &value_schema, in_value, Some(subject))?
    };
    let guarantee = GUARANTEE.get(options, |text| match text.to_ascii_lowercase().replace('_', "-").as_str() {
        "exactly-once" => Some(DeliveryGuarantee::ExactlyOnce),
        "at-least-once" => Some(DeliveryGuarantee::AtLeastOnce),
        "none" => Some(DeliveryGuarantee::None),
        _ => None,
    })?;

    let partitioner = PARTITIONER.choice(
        options,
        [
            ("default", SinkPartitioner::Default),
            ("fixed", SinkPartitioner::Fixed),
            ("round-robin", SinkPartitioner::RoundRobin),
        ],
    )?;

    if upsert && partitioner != SinkPartitioner::Default {
        let what = "option 'sink.partitioner': upserts require all rows with the same key to go to the same \
         partition; use 'default'";
        return Err(PARTITIONER.error(options, what));
    }

    let id_prefix = ID_PREFIX.get(options, |text| {
        let plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_');
        (!text.is_empty() && text.len() <= 100 && text.chars().all(plain)).then(|| text.to_owned())
    })?;

    let marker_lost = MARKER_LOST.choice(
        options,
        [
            ("fail", MarkerLostPolicy::Fail),
            ("assume-committed", MarkerLostPolicy::AssumeCommitted),
            ("assume-lost", MarkerLostPolicy::AssumeLost),
        ],
    )?;

    Ok(KafkaSinkOptions {
        topic,
        client,
        upsert,
        key_format,
        key_fields,
        key_prefix,
        value_format,
        value_has_key,
        guarantee,
        id_prefix,
        partitioner,
        spool_bytes: SPOOL_SIZE.memory_bytes(options)?,
        marker_lost,
        allow_rewind: ALLOW_REWIND.flag(options)?,
    })
}

/// Parses the format of the Kafka record's key or value, whose options have this prefix.
fn side(
    options: &mut TableOptions,
    prefix: &str,
    schema: &Schema,
    changelog: bool,
    default_subject: String,
) -> Result<TableFormat, OptionError> {
    let of_side = options.with_prefix(prefix).into_iter().collect();
    let mut of_side = TableOptions::new(options.table(), of_side);
    let parsed = format_options::parse_sink_format(&mut of_side, schema, changelog, Some(default_subject));
    options.take_over(prefix, &of_side);
    let parsed = parsed.and_then(|format| of_side.finish().map(|()| format));
    parsed.map_err(|error| OptionError {
        message: error.message.replace("option '", &format!("option '{prefix}")),
        key: format!("{prefix}{}", error.key),
        ..error
    })
}
