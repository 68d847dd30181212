//! Generates jobs that read the images of the cameras `a` and `b` at a gateway, and write a value `v` for each to the cloud.

use super::marks::MARK_POSITION;
use crate::full::cameras::json_sink;
use rand::RngExt;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;

/// The columns and options of tables that all give `cam` and `image`.
pub const TABLES: [(&str, &str); 6] = [
    ("cam STRING, image BYTES", "'path' = 'messages', 'format' = 'json'"),
    (
        "image BYTES, name STRING METADATA FROM 'file.name', cam AS LEFT(name, 1)",
        "'path' = 'images', 'format' = 'image'",
    ),
    ("cam STRING, picture STRING, image AS UNBASE64(picture)", "'path' = 'messages', 'format' = 'json'"),
    ("cam STRING, url STRING, image AS UNBASE64(SPLIT_INDEX(url, ',', 1))", "'path' = 'messages', 'format' = 'json'"),
    (
        "shot ROW<cam STRING, frames ARRAY<BYTES>>, cam AS shot.cam, image AS shot.frames[1]",
        "'path' = 'messages', 'format' = 'json'",
    ),
    (
        "payload STRING, cam AS JSON_VALUE(payload, '$.cam'), image AS UNBASE64(JSON_VALUE(payload, '$.image'))",
        "'path' = 'messages', 'format' = 'raw'",
    ),
];

#[derive(Clone, Copy, PartialEq)]
enum ValueType {
    Bytes,
    Text,
    Number,
}

use ValueType::{Bytes, Number, Text};

/// Functions of `#`, with the types of their argument and result. `@` is a position within the mark.
const FUNCTIONS: &[(ValueType, &str, ValueType)] = &[
    (Bytes, "IMAGE_JPEG(#)", Bytes),
    (Bytes, "IMAGE_CROP(#, 0, 0.25, 1, 1)", Bytes),
    (Bytes, "IMAGE_DRAW(#, objects)", Bytes),
    (Bytes, "IMAGE_BLUR(#, objects)", Bytes),
    (Bytes, "IMAGE_BLUR(IMAGE_CROP(#, 0, 0.25, 1, 1), objects)", Bytes),
    (Bytes, "IMAGE_BLUR(#, ARRAY_SLICE(objects, 2))", Bytes),
    (Bytes, "COALESCE(#, image)", Bytes),
    (Bytes, "CASE WHEN cam <> '' THEN # END", Bytes),
    (Bytes, "ELEMENT(ARRAY[#])", Bytes),
    (Bytes, "TO_BASE64(#)", Text),
    (Bytes, "HEX(#)", Text),
    (Bytes, "CAST(# AS STRING)", Text),
    (Bytes, "DECODE(#, 'ISO-8859-1')", Text),
    (Bytes, "JSON_OBJECT('i' VALUE ARRAY[#])", Text),
    (Bytes, "MD5(SUBSTRING(HEX(#), 2 * @, 4))", Text),
    (Bytes, "READ_UINT(#, 8 * @, 24)", Number),
    (Bytes, "SAMPLES(#, 'u8')[@]", Number),
    (Bytes, "ASCII(SUBSTRING(CAST(# AS STRING), @, 1))", Number),
    (Bytes, "IMAGE_WIDTH(#)", Number),
    (Text, "REVERSE(#)", Text),
    (Text, "UPPER(#)", Text),
    (Text, "('x' || #)", Text),
    (Text, "SUBSTRING(#, @, 900)", Text),
    (Text, "URL_ENCODE(#)", Text),
    (Text, "JSON_STRING(MAP['k', #])", Text),
    (Text, "ENCODE(#, 'UTF-16LE')", Bytes),
    (Text, "CAST(# AS BYTES)", Bytes),
    (Text, "CHAR_LENGTH(REPLACE(#, 'A', ''))", Number),
    (Text, "CARDINALITY(SPLIT(#, 'B'))", Number),
    (Text, "POSITION('C' IN #)", Number),
    (Number, "(# * 3 + 1)", Number),
    (Number, "CAST(# AS STRING)", Text),
    (Number, "IF(MOD(CAST(# AS INT), 2) = 0, 'even', 'odd')", Text),
    (Number, "CHAR_LENGTH(REPEAT('x', MOD(CAST(# AS INT), 256)))", Number),
];

const COUNTS_AND_BOXES: &[&str] = &[
    "CARDINALITY(objects)",
    "JSON_STRING(objects)",
    "objects[1].x2 * IMAGE_WIDTH(image)",
    "(SELECT COUNT(*) FROM UNNEST(objects) AS o WHERE o.score > 0.5)",
    "IF(image IS NULL, 0, 1)",
    "OCTET_LENGTH(image)",
];

/// Queries over the view `computed (cam, ts, v, image)`.
const QUERIES: &[&str] = &[
    "SELECT cam, v FROM computed",
    "SELECT cam, ROW(1, ARRAY[v]) AS v FROM computed WHERE image IS NOT NULL",
    "SELECT cam, item AS v FROM computed, UNNEST(ARRAY[v, v]) AS items(item)",
    "SELECT cam, v FROM computed WHERE cam = 'a' UNION ALL SELECT cam, v FROM computed WHERE cam = 'b'",
    "SELECT cam, MAX(v) AS v, COUNT(image) AS n FROM WINDOWS GROUP BY cam, window_start, window_end",
    "SELECT cam, ARRAY_AGG(v) AS v, COUNT(image) AS n FROM WINDOWS GROUP BY cam, window_start, window_end",
    "SELECT cam, v, COUNT(*) AS n FROM WINDOWS GROUP BY cam, v, window_start, window_end",
    "SELECT cam, COUNT(v) AS v FROM WINDOWS GROUP BY cam, window_start, window_end",
    "SELECT l.cam, r.v FROM computed AS l JOIN computed AS r ON l.cam = r.cam",
    "SELECT cam, LAST_VALUE(v) OVER (PARTITION BY cam ORDER BY ts) AS v FROM computed",
    "SELECT cam, n AS v FROM computed, UNNEST(ARRAY[0, 1, 2, 3]) AS numbers(n) WHERE MOD(ASCII(RIGHT(CAST(v AS STRING), 1)), 4) = n",
];

/// A job, and what must hold for it.
pub struct GeneratedJob {
    pub name: String,
    pub sql: String,
    pub must_be_accepted: bool,
    /// Blurring keeps the mean colour of a mark, so the results of the cameras may differ.
    pub may_send_blurred: bool,
}

pub fn generate_job(name: String, rng: &mut SmallRng) -> GeneratedJob {
    let must_be_accepted = rng.random_bool(0.25);
    let value = if must_be_accepted { choose(COUNTS_AND_BOXES, rng).to_owned() } else { generate_value(rng) };

    let rule = choose(&["", ", 'residency.images' = 'stay'", ", 'residency.images' = 'blurred'"], rng);
    let table = declare_frames(choose(&TABLES, rng), &format!("{rule}{}", choose(&["", ", 'site.key' = 'cam'"], rng)));
    let needs_model = rule.is_empty() || value.contains("objects") || rng.random_bool(0.3);
    let input = if needs_model { "ML_PREDICT(TABLE frames, MODEL detector, DESCRIPTOR(image))" } else { "frames" };

    let query = choose(QUERIES, rng).replace("WINDOWS", "TUMBLE(TABLE computed, DESCRIPTOR(ts), INTERVAL '1' HOUR)");
    let sink = json_sink(&name, choose(&["", ", 'tier' = 'cloud'"], rng));
    let sql = format!(
        "{table}
         CREATE MODEL detector INPUT (image BYTES) OUTPUT (objects DETECTIONS)
         WITH ('provider' = 'onnx', 'path' = '../detector.onnx', 'preset' = 'yolov8', 'detect.labels' = 'person');
         CREATE VIEW computed AS SELECT cam, ts, {value} AS v, image FROM {input};
         {sink} {query};"
    );
    GeneratedJob {
        name,
        sql,
        must_be_accepted,
        may_send_blurred: rule.contains("blurred") && value.contains("IMAGE_BLUR"),
    }
}

fn generate_value(rng: &mut SmallRng) -> String {
    let mut value = String::from("image");
    let mut value_type = Bytes;
    for _ in 0..rng.random_range(0..4) {
        let applicable: Vec<_> = FUNCTIONS.iter().filter(|(argument, ..)| *argument == value_type).collect();
        let (_, function, result) = choose(&applicable, rng);
        value = function.replace('#', &value).replace('@', &(MARK_POSITION + rng.random_range(0..40)).to_string());
        value_type = *result;
    }

    // Not all aggregates take BYTES.
    if value_type == Bytes { format!("{}({value})", choose(&["HEX", "TO_BASE64"], rng)) } else { value }
}

fn choose<T: Copy>(choices: &[T], rng: &mut SmallRng) -> T {
    *choices.choose(rng).expect("there are choices")
}

pub fn declare_frames((columns, format): (&str, &str), options: &str) -> String {
    format!(
        "SET 'execution.checkpointing.interval' = '500 ms';
         CREATE TABLE frames ({columns}, ts TIMESTAMP_LTZ(3) METADATA FROM 'file.modification-time', WATERMARK FOR ts AS ts - INTERVAL '1' HOUR)
         WITH ('connector' = 'filesystem', {format}, 'tier' = 'gateway'{options});"
    )
}
