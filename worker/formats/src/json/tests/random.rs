//! Compares the decoder with serde_json on random objects, damaged lines, and input cut at random positions.

use super::*;
use serde_json::Map;

/// Converts a value that serde_json read into the form that the decoder's output is compared in.
fn wanted(ty: &DataType, value: Option<&Value>) -> Value {
    match (ty, value) {
        (_, None | Some(Value::Null)) => Value::Null,
        (DataType::Float64, Some(value)) => json!(value.as_f64().unwrap().to_bits()),
        (DataType::Row(fields), Some(Value::Object(object))) => {
            Value::Object(fields.iter().map(|f| (f.name.clone(), wanted(&f.ty, object.get(&f.name)))).collect())
        }
        (DataType::Array(item), Some(Value::Array(items))) => {
            Value::Array(items.iter().map(|value| wanted(item, Some(value))).collect())
        }
        (DataType::Map(_, ty), Some(Value::Object(object))) => {
            Value::Object(object.iter().map(|(key, value)| (key.clone(), wanted(ty, Some(value)))).collect())
        }
        (_, Some(value)) => value.clone(),
    }
}

fn string(rng: &mut SmallRng) -> String {
    let alphabet: Vec<char> = "abcxyz 0189\"\\/\u{8}\u{c}\n\r\t\u{1}\u{1f}äß€😀\u{fffd}{}[]:,".chars().collect();
    (0..rng.random_range(0..30)).map(|_| alphabet[rng.random_range(0..alphabet.len())]).collect()
}

/// A random value of the type, occasionally NULL.
fn random(ty: &DataType, rng: &mut SmallRng) -> Value {
    if rng.random_bool(0.1) {
        return Value::Null;
    }
    match ty {
        DataType::Boolean => json!(rng.random::<bool>()),
        DataType::Int32 => json!(rng.random::<i32>() >> rng.random_range(0..31)),
        DataType::Int64 => json!(rng.random::<i64>() >> rng.random_range(0..63)),
        DataType::Float64 => match rng.random_range(0..4) {
            0 => json!(rng.random_range(-2000..3000) as f64 / 10.0),
            1 => json!(f64::from_bits(rng.random::<u64>() & !(0x7ff << 52) | rng.random_range(1..2046u64) << 52)),
            2 => json!(rng.random::<i32>()),
            _ => json!(rng.random::<f64>()),
        },
        DataType::String => json!(string(rng)),
        DataType::Row(fields) => object(fields, rng),
        DataType::Array(item) => (0..rng.random_range(0..4)).map(|_| random(item, rng)).collect(),
        DataType::Map(_, value) => {
            Value::Object((0..rng.random_range(0..20)).map(|_| (string(rng), random(value, rng))).collect())
        }
        other => panic!("no random {other}"),
    }
}

fn anything(rng: &mut SmallRng, depth: u32) -> Value {
    match rng.random_range(0..if depth > 3 { 3 } else { 5 }) {
        0 => json!(rng.random::<f32>()),
        1 => json!(string(rng)),
        2 => Value::Null,
        3 => (0..rng.random_range(0..4)).map(|_| anything(rng, depth + 1)).collect(),
        _ => Value::Object((0..rng.random_range(0..4)).map(|_| (string(rng), anything(rng, depth + 1))).collect()),
    }
}

fn object(fields: &[Field], rng: &mut SmallRng) -> Value {
    let mut map = Map::new();
    for field in fields {
        if rng.random_bool(0.9) {
            map.insert(field.name.clone(), random(&field.ty, rng));
        }
        if rng.random_bool(0.1) {
            map.insert(format!("other {}", rng.random_range(0..5)), anything(rng, 0));
        }
    }
    Value::Object(map)
}

fn schema() -> Vec<Field> {
    let row = DataType::Row(vec![
        Field::new("id", DataType::Int64, true),
        Field::new("inner", DataType::Row(vec![Field::new("s", DataType::String, true)]), true),
        Field::new("long name of a nested field", DataType::Float64, true),
    ]);
    vec![
        Field::new("device_id", DataType::String, true),
        Field::new("b", DataType::Boolean, true),
        Field::new("i", DataType::Int32, true),
        Field::new("big", DataType::Int64, true),
        Field::new("temperature", DataType::Float64, true),
        Field::new("row", row.clone(), true),
        Field::new("rows", DataType::Array(Box::new(row)), true),
        Field::new("map", DataType::Map(Box::new(DataType::String), Box::new(DataType::Float64)), true),
    ]
}

#[test]
fn random_objects_are_read_as_serde_json_reads_them_at_any_cut() {
    for seed in 0..60 {
        let mut rng = SmallRng::seed_from_u64(seed);
        let fields = schema();
        let mut text = String::new();
        let mut rows = Vec::new();
        for _ in 0..rng.random_range(1..120) {
            let row = object(&fields, &mut rng);
            let line = if rng.random_bool(0.2) { format!("{row:#}").replace('\n', " ") } else { row.to_string() };
            text += &line;
            text += ["\n", "\r\n", " \n\n", "\n  \n"][rng.random_range(0..4)];
            // Expect the value that was written, not the one that serde_json reads back: it may misread the last bit of a double.
            assert!(serde_json::from_str::<Value>(&line).is_ok());
            rows.push(row);
        }
        let options = JsonOptions::default();
        let mut decoder = JsonDecoder::new(&Schema::new(fields.clone()), &options).unwrap();
        let (mut got, mut at, mut end) = (Vec::new(), 0, 0);
        while at < text.len() {
            end = (end.max(at) + rng.random_range(1..400)).min(text.len());
            let decoded = decoder.decode(&text.as_bytes()[at..end], end == text.len());
            assert!(!matches!(decoded.stop, DecodeStopReason::Bad(_)), "seed {seed}: {:?}", decoded.stop);
            assert_eq!(decoded.lines, text[at..at + decoded.consumed].matches('\n').count() as u64);
            at += decoded.consumed;
            if rng.random_bool(0.1) || at == text.len() {
                let batch = decoder.take().unwrap();
                batch.columns().iter().for_each(|column| column.to_data().validate_full().unwrap());
                for row in 0..batch.num_rows() {
                    let named = fields.iter().zip(batch.columns());
                    got.push(Value::Object(named.map(|(f, c)| (f.name.clone(), shown(c, row))).collect()));
                }
            }
        }
        let root = DataType::Row(fields);
        assert_eq!(got.len(), rows.len());
        for (got, row) in got.iter().zip(&rows) {
            assert_eq!(got, &wanted(&root, Some(row)), "seed {seed}: {row}");
        }
    }
}

#[test]
fn damaged_lines_agree_with_serde_json_and_leave_nothing_behind() {
    for (seed, on_error) in (0..400).flat_map(|seed| [(seed, OnError::Skip), (seed, OnError::Null)]) {
        let mut rng = SmallRng::seed_from_u64(seed);
        let fields = schema();
        let good = |n: usize| format!("{{\"big\":{n},\"rows\":[{{\"id\":{n}}}],\"map\":{{\"k\":1}}}}\n");
        let mut line = object(&fields, &mut rng).to_string().into_bytes();
        for _ in 0..rng.random_range(1..3) {
            let at = rng.random_range(0..line.len());
            match rng.random_range(0..3) {
                0 => line[at] = b"{}[]:,\"\\0-.e \x01\xff1"[rng.random_range(0..16)],
                1 => drop(line.remove(at)),
                _ => line.insert(at, b"{}[]:,\"\\0-.e \x01\xc31"[rng.random_range(0..16)]),
            }
            if line.is_empty() {
                line.push(b'x');
            }
        }
        let blank = line.iter().all(|byte| b" ".contains(byte));
        let input = [good(1).as_bytes(), &line, b"\n", good(2).as_bytes()].concat();
        let mut decoder = decoder(&fields.iter().map(|f| (f.name.as_str(), f.ty.clone(), true)).collect::<Vec<_>>());
        decoder.on_error = on_error;
        let (batch, errors) = decode_all(&mut decoder, &input);
        batch.columns().iter().for_each(|column| column.to_data().validate_full().unwrap());
        // The decoder must reject all invalid JSON, and may reject valid JSON of the wrong type. It ignores commas
        // around a line, so strip those before comparing.
        let outer = |byte: &u8| b" ,".contains(byte);
        let start = line.iter().position(|byte| !outer(byte)).unwrap_or(0);
        let end = line.iter().rposition(|byte| !outer(byte)).map_or(line.len(), |at| at + 1);
        let parsed = serde_json::from_slice::<Map<String, Value>>(&line[start..end]);
        // serde_json rejects numbers outside a double's range, although they are valid JSON unless something else is wrong.
        let too_large = parsed.as_ref().is_err_and(|error| error.to_string().contains("out of range"));
        if parsed.is_err() && !blank && !(too_large && on_error == OnError::Null) {
            assert_eq!(errors.len(), 1, "seed {seed}: {}", String::from_utf8_lossy(&line));
        } else if on_error == OnError::Null && !too_large {
            assert_eq!(errors.len(), 0, "seed {seed}: {}", String::from_utf8_lossy(&line));
        }
        assert_eq!(batch.num_rows(), 3 - errors.len() - blank as usize, "seed {seed}");
        let last = batch.num_rows() - 1;
        assert_eq!(shown(batch.column_by_name("big").unwrap(), last), json!(2));
        assert_eq!(shown(batch.column_by_name("rows").unwrap(), last)[0]["id"], json!(2));
        assert_eq!(shown(batch.column_by_name("i").unwrap(), last), Value::Null);
    }
}
