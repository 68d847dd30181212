//! No file makes the importers or the ONNX reader panic, and a refusal takes bounded memory and work.
//!
//! `EDGEFLOW_FUZZ_FILES` sets the number of mutated files per test, and `EDGEFLOW_SEED` the seed.

use super::*;
use crate::model::onnx::{OnnxGraph, OnnxInitializer, OnnxModel};
use crate::model::trial;
use prost::Message;
use rand::rngs::SmallRng;
use rand::seq::{IndexedMutRandom, IndexedRandom};
use rand::{RngExt, SeedableRng};

const MEMORY_BYTES_MAX: isize = 500_000_000;

/// Stands in for a time limit: an optimized build makes this many allocations in well under a second.
const ALLOCATIONS_MAX: usize = 5_000_000;

const INTEGERS: [i64; 14] =
    [0, 1, 2, 3, -1, -2, 64, 1 << 16, 1 << 24, (1 << 31) - 1, 1 << 32, 1 << 40, i64::MAX, i64::MIN];
const WORDS: [&str; 10] = ["NaN", "-Infinity", "1e999", "1e-320", "0.5", "", "null", "[]", "{}", "\"\""];

/// Runs `check` on mutations of random `seeds`, within the bounds. `check` returns whether it has accepted the file.
fn fuzz(seeds: &[Vec<u8>], mutate: fn(&mut Vec<u8>, &mut SmallRng), check: impl Fn(Vec<u8>) -> bool) {
    let variable = |name, default: u64| std::env::var(name).map_or(default, |text| text.parse().expect("a number"));
    let (first, files) = (variable("EDGEFLOW_SEED", 1), variable("EDGEFLOW_FUZZ_FILES", 3000));
    let (mut accepted, mut failed, mut peak_bytes) = (0, Vec::new(), 0);
    for seed in first..first + files {
        let rng = &mut SmallRng::seed_from_u64(seed);
        let mut file = seeds.choose(rng).expect("a valid file").clone();
        (0..rng.random_range(1..=3)).for_each(|_| mutate(&mut file, rng));
        let run = std::panic::AssertUnwindSafe(|| check(file));
        match memory::measured(|| std::panic::catch_unwind(run)) {
            (Ok(is_accepted), used) if used.peak_bytes < MEMORY_BYTES_MAX && used.allocations < ALLOCATIONS_MAX => {
                (accepted, peak_bytes) = (accepted + u64::from(is_accepted), peak_bytes.max(used.peak_bytes));
            }
            (_, used) => failed.push(format!("EDGEFLOW_SEED={seed}: {used:?}")),
        }
    }
    assert!(failed.is_empty(), "{}", failed.join("\n"));
    println!("{accepted} of {files} files accepted; at most {peak_bytes} bytes");
    assert!(files < 100 || (accepted > files / 50 && accepted < files), "the mutations reach both outcomes");
}

fn mutate_bytes(file: &mut Vec<u8>, rng: &mut SmallRng) {
    let at = rng.random_range(0..=file.len());
    let range = at..file.len().min(at + rng.random_range(1..=24));
    let number = *INTEGERS.choose(rng).expect("a number");
    match rng.random_range(0..12) {
        0 => file.truncate(at),
        1 => drop(file.drain(range)),
        2 => drop(file.splice(at..at, file[range].repeat(*[1, 2, 300].choose(rng).expect("a count")))),
        3 => file.iter_mut().skip(at).take(1).for_each(|byte| *byte ^= 1 << rng.random_range(0..8)),
        4 => file[range].iter_mut().zip(number.to_be_bytes()).for_each(|(byte, new)| *byte = new),
        5 => file[range].iter_mut().zip((number as i32).to_be_bytes()).for_each(|(byte, new)| *byte = new),
        // Replace the next number in a text.
        kind => {
            let start = at + file[at..].iter().take_while(|byte| !byte.is_ascii_digit()).count();
            let end = start + file[start..].iter().take_while(|byte| b"0123456789.eE-".contains(byte)).count();
            let word = match kind {
                6 => WORDS.choose(rng).expect("a word").to_string(),
                7 | 8 => rng.random_range(-9..9).to_string(),
                _ => number.to_string(),
            };
            file.splice(start..end, word.bytes());
        }
    }
}

/// Changes one part of the graph, so that the file stays well-formed.
fn mutate_graph(file: &mut Vec<u8>, rng: &mut SmallRng) {
    match OnnxModel::decode(&file[..]) {
        Ok(mut model) if rng.random_ratio(7, 8) => {
            model.graph.as_mut().and_then(|graph| mutate_part(graph, rng));
            *file = model.encode_to_vec();
        }
        _ => mutate_bytes(file, rng),
    }
}

/// None if the graph lacks the chosen part.
fn mutate_part(graph: &mut OnnxGraph, rng: &mut SmallRng) -> Option<()> {
    fn mutate_list<T: Clone>(list: &mut Vec<T>, new: T, rng: &mut SmallRng) -> Option<()> {
        match rng.random_range(0..6) {
            0 => list.clear(),
            1 => drop(list.pop()),
            2 => list.push(new),
            _ => *list.choose_mut(rng)? = new,
        }
        Some(())
    }
    fn mutate_tensor(tensor: &mut OnnxInitializer, number: i64, rng: &mut SmallRng) -> Option<()> {
        match rng.random_range(0..5) {
            0 => tensor.data_type = rng.random_range(0..14),
            1 => mutate_list(&mut tensor.dims, number, rng)?,
            _ if tensor.raw_data.is_empty() => mutate_list(&mut tensor.int64_data, number, rng)?,
            _ => *tensor.raw_data.as_chunks_mut().0.choose_mut(rng)? = number.to_le_bytes(),
        }
        Some(())
    }
    let number = if rng.random() { *INTEGERS.choose(rng)? } else { rng.random_range(-4..8) };
    let other = graph.node.choose(rng)?.clone();
    let tensor = graph.input.iter().map(|input| &input.name).chain(&other.output).chain(&other.input);
    let tensor = (*tensor.collect::<Vec<_>>().choose(rng)?).clone();
    let node = graph.node.choose_mut(rng)?;
    match rng.random_range(0..14) {
        0 => node.op_type = other.op_type,
        1 | 2 => mutate_list(&mut node.input, tensor, rng)?,
        3 => mutate_list(&mut node.output, tensor, rng)?,
        4 => mutate_list(&mut node.attribute, other.attribute.choose(rng)?.clone(), rng)?,
        5 => graph.output.choose_mut(rng)?.name = tensor,
        6 | 7 => mutate_tensor(graph.initializer.choose_mut(rng)?, number, rng)?,
        8 => {
            let input = graph.input.choose_mut(rng)?.r#type.as_mut()?.tensor.as_mut()?;
            let dims = &mut input.shape.as_mut()?.dim;
            mutate_list(dims, crate::model::onnx::OnnxDimension { value: Some(number), name: None }, rng)?;
        }
        9 => graph.input.choose_mut(rng)?.r#type.as_mut()?.tensor.as_mut()?.elem_type = rng.random_range(0..14),
        _ => match node.attribute.choose_mut(rng)? {
            it if it.g.is_some() => mutate_part(it.g.as_mut()?, rng)?,
            it if it.t.is_some() => mutate_tensor(it.t.as_mut()?, number, rng)?,
            it if !it.ints.is_empty() => mutate_list(&mut it.ints, number, rng)?,
            it if !it.floats.is_empty() => {
                mutate_list(&mut it.floats, [f32::NAN, number as f32][rng.random_range(0..2)], rng)?
            }
            it if !it.strings.is_empty() => mutate_list(&mut it.strings, b"LEAF".to_vec(), rng)?,
            it => (it.i, it.f) = (number, number as f32),
        },
    }
    Some(())
}

fn boosters() -> Vec<Vec<u8>> {
    let libraries = ["xgboost-1.5.2", "xgboost-3.4.1", "lightgbm-4.7.0"];
    let cases = libraries.iter().flat_map(|library| recording(&testdata().join(format!("{library}.jsonl.zst"))));
    cases.map(|case| case.bytes()).collect()
}

#[test]
fn mutated_booster_is_refused_or_becomes_a_graph_that_runs() {
    let runs = |model: ImportedModel| trial::check(None, &model.onnx).expect("an imported model runs");
    fuzz(&boosters(), mutate_bytes, |file| import(file).map(runs).is_ok());
}

#[test]
fn mutated_onnx_file_is_refused_or_runs() {
    let mut seeds: Vec<Vec<u8>> = boosters().into_iter().filter_map(|file| Some(import(file).ok()?.onnx)).collect();
    seeds.push(linear_model(&[tensor_header("w", &[2, 1]), field(9, [0; 8])].concat(), &[]));
    // Graphs for tract are only decoded here: that library may abort, which only a child process contains.
    let check = |file: Vec<u8>| {
        let Some(error) = is_interpreted(&file).then(|| trial::check(None, &file).err()) else { return false };
        assert!(
            error.as_ref().is_none_or(|error| error.message != "the model's graph is inconsistent"),
            "a caught panic"
        );
        error.is_none()
    };
    fuzz(&seeds, mutate_graph, check);
}

#[test]
fn mutated_folder_is_refused_or_read() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let write = |name: &str, bytes: &[u8]| std::fs::write(work.path().join(name), bytes).expect("writable");
    let w = external_tensor("w", &[2, 1], &[("location", "data"), ("offset", "16"), ("length", "8")]);
    let model = linear_model(&w, &field(1, field(5, field(5, &w))));
    write("data", &[0; 32]);
    write("m1", &model);
    let is_embedded = |model: ImportedModel| assert_eq!(crate::model::wire::check(&model.onnx), Ok(()));
    fuzz(&[model], mutate_bytes, |file| crate::model::import::convert(file, work.path()).map(is_embedded).is_ok());
    let description =
        b"flavors:\n  python_function:\n    data: m0\n  onnx:\n    data: 'm1'\n    version: 1.2\nrun_id: 7\n";
    fuzz(&[description.to_vec()], mutate_bytes, |file| {
        write("MLmodel", &file);
        ImportedModel::read(work.path()).is_ok()
    });
}

#[test]
fn deep_nesting_and_huge_counts_are_refused_within_the_bounds() {
    let subgraphs = (0..1000).fold(Vec::new(), |graph, _| field(1, field(5, field(6, graph))));
    let huge = b"L\0\0\0\0\x7f\xff\xff\xff";
    let cases: [(Vec<u8>, &str); 10] = [
        (b"{\"a\":".repeat(100_000), "nested"),
        ([&b"{\"a\":"[..], &b"[".repeat(100_000)].concat(), "nested"),
        ([&b"{i\x01a"[..], &b"[".repeat(100_000)].concat(), "nested"),
        ([&b"{i\x01a[$d#"[..], huge].concat(), "cut short"),
        ([&b"{i\x01aS"[..], huge].concat(), "cut short"),
        // The items of these lists take no bytes in the file.
        ([&b"{i\x01a[$Z#"[..], huge].concat(), "values"),
        (field(7, subgraphs), "nested"),
        (field(7, field(1, []).repeat(1 << 20)), "too many parts"),
        (field(7, field(1, field(1, []).repeat(3 << 20))), "too many parts"),
        ([&b"tree\n"[..], &b"\n".repeat(1 << 20), b"end of trees"].concat(), "lines"),
    ];
    for (file, expected) in cases {
        let (error, used) = memory::measured(|| refusal(&file[..]));
        assert!(
            error.contains(expected) && used.peak_bytes < 100 << 20 && used.allocations < 1000,
            "{error}: {used:?}"
        );
        // A version in the registry reaches the ONNX reader without an importer.
        let (result, used) = memory::measured(|| trial::check(None, &file));
        assert!(result.is_err() && used.peak_bytes < 1 << 20, "{expected}: {used:?}");
    }
}

#[test]
fn long_chain_of_splits_needs_no_deep_stack() {
    let splits = 50_000;
    let list = |item: &dyn Fn(i64) -> i64| (0..splits).map(|at| item(at).to_string()).collect::<Vec<_>>().join(" ");
    let (zeros, left, right) =
        (list(&|_| 0), list(&|at| !at), list(&|at| if at + 1 < splits { at + 1 } else { !splits }));
    let file = format!(
        "tree\nversion=v4\nnum_tree_per_iteration=1\nmax_feature_idx=0\nfeature_names=a\nfeature_infos=[0:1]\n\nTree=0\n\
         num_leaves={}\nnum_cat=0\nsplit_feature={zeros}\nthreshold={zeros}\ndecision_type={zeros}\nleft_child={left}\n\
         right_child={right}\nleaf_value=1 {zeros}\n\nend of trees\n",
        splits + 1
    );
    trial::check(None, &import(file).expect("accepted").onnx).expect("it runs");
}
