//! Defects from good parts alone.

use crate::full::cameras::{data, expected, number, workspace};
use ef_tests::EfctlRun;
use ef_tests::table::objects;

#[test]
#[ignore = "needs ../shared"]
fn patch_memory_gives_the_reference_scores_and_finds_cracks() {
    let work = workspace();
    let table = |path: &str| {
        let path = data(path);
        format!(
            "CREATE TABLE bricks (image BYTES, path STRING METADATA FROM 'file.path') WITH ('connector' = 'filesystem', 'path' = '{path}', 'format' = 'image');"
        )
    };
    for (vectors, column) in [(40_000, "score_all"), (1_024, "score_1024")] {
        let model = format!(
            "CREATE MODEL walls INPUT (image BYTES) OUTPUT (score FLOAT, x FLOAT, y FLOAT) WITH ('provider' = 'learn', 'algorithm' = 'patch-memory',
               'backbone' = '{}', 'preset' = 'imagenet', 'image.filter' = 'linear', 'memory.vectors' = '{vectors}');",
            data("models/resnet18_layer2.onnx")
        );
        let run = |path: &str, function: &str| {
            let sql = format!(
                "{} {model} SELECT path, score, x, y FROM {function}(TABLE bricks, MODEL walls, DESCRIPTOR(image));",
                table(path)
            );
            objects(&EfctlRun::sql(work.path(), &sql).args(&["--registry", column]).done().success().stdout)
        };
        assert_eq!(run("bricks/learn", "ML_LEARN").len(), 50);
        // With all vectors, an image takes a quarter of a second.
        let scored = run(
            if vectors > 1_024 && std::env::var_os("EDGEFLOW_ALL_BRICKS").is_none() {
                "bricks/[cg]*/000[01]*"
            } else {
                "bricks/[cg]*"
            },
            "ML_PREDICT",
        );
        let (mut scores, mut worst) = ([Vec::new(), Vec::new()], 0f64);
        for reference in expected("bricks") {
            let Some(row) =
                scored.iter().find(|row| row["path"].as_str().is_some_and(|path| path.ends_with(&reference["file"])))
            else {
                continue;
            };
            assert!(["x", "y"].iter().all(|side| (0.0..1.0).contains(&number(row, side))));
            worst = worst.max((number(row, "score") / reference[column].parse::<f64>().expect("a number") - 1.0).abs());
            scores[usize::from(reference["cracked"] == "1")].push(number(row, "score"));
        }
        let ordered = scores[0].iter().flat_map(|good| scores[1].iter().filter(move |cracked| *cracked > good)).count();
        let auc = ordered as f64 / (scores[0].len() * scores[1].len()) as f64;
        println!("{column}: {} images, off by at most {:.2} %, AUC {auc:.3}", scored.len(), 100.0 * worst);
        assert!(if vectors > 1_024 { scored.len() >= 4 && worst <= 0.01 } else { scored.len() == 60 && auc >= 0.86 });
    }
}
