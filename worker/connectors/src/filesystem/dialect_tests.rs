//! Every chunk of a file is decoded with the dialect of the file's head, or of a later header, even by other subtasks
//! and after a restore.

use super::super::Source;
use super::source_tests::{numbers, run, setup};
use ef_proto::connector::{CsvOptions, CsvReadOptions, TableFormat};
use ef_proto::schema::{DataType, Field};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::fmt::Write as _;
use std::io::Write;
use tempfile::TempDir;

fn format(quote: Option<u8>) -> Option<TableFormat> {
    let reading = CsvReadOptions { find_delimiter: true, find_header: true, ..CsvReadOptions::default() };
    Some(TableFormat::Csv(CsvOptions { quote, header: true, reading, ..CsvOptions::default() }))
}

#[test]
fn parts_and_restores_know_encoding_and_header() {
    for seed in 0..80 {
        let mut rng = SmallRng::seed_from_u64(seed);
        let dir = TempDir::new().unwrap();
        let count = rng.random_range(1..12_000);
        let mut text = String::from("Report\r\nGröße;N [bar]\r\n");
        (0..count).for_each(|n| write!(text, "ä{};{n}\r\n", "x".repeat(rng.random_range(0..9))).unwrap());
        let bytes: Vec<u8> = match rng.random_range(0..3) {
            0 => text.into_bytes(),
            1 => text.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            _ => format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_be_bytes).collect(),
        };
        if rng.random_bool(0.3) {
            let file = std::fs::File::create(dir.path().join("a.csv.gz")).unwrap();
            let mut packed = flate2::write::GzEncoder::new(file, flate2::Compression::fast());
            packed.write_all(&bytes).unwrap();
            packed.finish().unwrap();
        } else {
            std::fs::write(dir.path().join("a.csv"), &bytes).unwrap();
        }
        let mut setup = setup(dir.path());
        setup.fields.push(Field::new("größe", DataType::String, true));
        setup.format = format(rng.random_bool(0.5).then_some(b'"'));
        setup.split_bytes = rng.random_range(1..90_000);
        let (mut rows, mut positions) = (Vec::new(), Vec::new());
        for _ in 0..3 {
            let restored = std::mem::take(&mut positions);
            let parallelism = rng.random_range(1..4);
            for index in 0..parallelism {
                let mut source = setup.open(index, parallelism, &restored).unwrap();
                let (part, end) = run(&mut source, rng.random_range(0..4));
                end.unwrap_or_else(|error| panic!("seed {seed}: {error}"));
                rows.extend(numbers(part));
                positions.push(source.position().unwrap());
            }
        }
        let mut source = setup.open(0, 1, &positions).unwrap();
        rows.extend(numbers(run(&mut source, usize::MAX).0));
        rows.sort_unstable();
        assert_eq!(rows, (0..count).collect::<Vec<_>>(), "seed {seed}");
    }
}

/// Generates a file of several tables with the columns `n` and `m` in varying order. `m` never equals `n`.
fn tables(rng: &mut SmallRng, count: i64, quoted: bool) -> String {
    let mut text = String::from("n;m\n");
    let mut order = 0;
    for n in 0..count {
        if rng.random_bool(0.002) {
            order = rng.random_range(0..3);
            if quoted && rng.random_bool(0.5) {
                text += ["\n", "Pump 2\n", "\"Pump 2\";;\n"][rng.random_range(0..3)];
            }
            text += ["n;m\n", "m;remark;N [bar]\n", "remark;m;n\n"][order];
            text += ["", "", ";;bar\n"][if order == 1 { rng.random_range(0..3) } else { 0 }];
        }
        let m = -1 - n;
        match order {
            0 => writeln!(text, "{n};{m}"),
            1 => writeln!(text, "{m};{};{n}", n + 7),
            _ => writeln!(text, "{};{m};{n}", n + 7),
        }
        .unwrap();
    }
    text
}

#[test]
fn columns_follow_the_newest_header_in_all_parts_and_behind_a_restore() {
    for seed in 0..120 {
        let mut rng = SmallRng::seed_from_u64(seed);
        let dir = TempDir::new().unwrap();
        let count = rng.random_range(1..8_000);
        let quoted = rng.random_bool(0.5);
        let text = tables(&mut rng, count, quoted);
        if rng.random_bool(0.3) {
            let file = std::fs::File::create(dir.path().join("a.csv.gz")).unwrap();
            let mut packed = flate2::write::GzEncoder::new(file, flate2::Compression::fast());
            packed.write_all(text.as_bytes()).unwrap();
            packed.finish().unwrap();
        } else {
            std::fs::write(dir.path().join("a.csv"), &text).unwrap();
        }
        let mut setup = setup(dir.path());
        setup.format = format(quoted.then_some(b'"'));
        setup.split_bytes = rng.random_range(1_000..90_000);
        let (mut rows, mut positions) = (Vec::new(), Vec::new());
        for round in 0..4 {
            let restored = std::mem::take(&mut positions);
            let parallelism = rng.random_range(1..4);
            for index in 0..parallelism {
                let mut source = setup.open(index, parallelism, &restored).unwrap();
                let batches = if round == 3 { usize::MAX } else { rng.random_range(0..4) };
                let (part, end) = run(&mut source, batches);
                end.unwrap_or_else(|error| panic!("seed {seed}: {error}"));
                rows.extend(numbers(part));
                positions.push(source.position().unwrap());
            }
        }
        rows.sort_unstable();
        assert_eq!(rows, (0..count).collect::<Vec<_>>(), "seed {seed}");
    }
}

#[test]
fn followed_file_resumes_in_the_middle_of_a_later_table() {
    for seed in 0..60 {
        let mut rng = SmallRng::seed_from_u64(seed);
        let dir = TempDir::new().unwrap();
        let path = dir.path().join("log.csv");
        let text = tables(&mut rng, 4_000, true);
        let mut setup = setup(&path);
        setup.format = format(Some(b'"'));
        setup.monitor = Some(10);
        let (mut rows, mut restored, mut at) = (Vec::new(), vec![], 0);
        let mut source = None;
        while at < text.len() {
            let line_end = |from: usize| text[from..].find('\n').map_or(text.len(), |end| from + end + 1);
            // Never end an appended piece between a title line and the CSV header that follows it.
            let mut end = line_end((at + rng.random_range(1..9_000)).min(text.len() - 1));
            while text[at..end].ends_with("Pump 2\n") || text[at..end].ends_with("\"Pump 2\";;\n") {
                end = line_end(end);
            }
            let mut file = std::fs::OpenOptions::new().append(true).create(true).open(&path).unwrap();
            file.write_all(&text.as_bytes()[at..end]).unwrap();
            at = end;
            setup.clock.fetch_add(20, std::sync::atomic::Ordering::Relaxed);
            let mut reader = match source.take() {
                Some(source) => source,
                None => setup.open(0, 1, &restored).unwrap(),
            };
            let (part, end) = run(&mut reader, usize::MAX);
            end.unwrap_or_else(|error| panic!("seed {seed}: {error}"));
            rows.extend(numbers(part));
            if rng.random_bool(0.5) {
                restored = vec![reader.position().unwrap()];
            } else {
                source = Some(reader);
            }
        }
        assert_eq!(rows, (0..4_000).collect::<Vec<_>>(), "seed {seed}");
    }
}
