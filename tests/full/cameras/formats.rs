//! Image formats and image functions. The files are written by ffmpeg.

use super::images::pictures;
use super::*;

#[test]
fn bmp_and_tiff_have_the_pixels_of_the_same_png() {
    let work = workspace();
    let mut ffmpeg = std::process::Command::new("ffmpeg");
    std::fs::create_dir(work.path().join("in")).expect("writable");
    ffmpeg.args("-v error -nostdin -f lavfi -i testsrc=size=37x22:rate=1:duration=1".split(' '));
    for (group, format, files) in [
        ("c", "rgb24", "png bmp tif"),
        ("c", "rgba", "bmp tif"),
        ("g", "gray", "png bmp tif"),
        ("m", "monob", "png bmp tif"),
        ("p", "pal8", "png bmp tif"),
    ] {
        for extension in files.split(' ') {
            ffmpeg.args(["-vf", &format!("format={format}"), &format!("in/{group}-{format}.{extension}")]);
        }
    }
    for compression in ["raw", "lzw", "deflate"] {
        ffmpeg.args(["-compression_algo", compression, &format!("in/c-{compression}.tif")]);
    }
    assert!(ffmpeg.current_dir(work.path()).status().expect("ffmpeg starts").success());

    let query = "SELECT LEFT(name, 1) AS kind, name, TO_BASE64(IMAGE_CROP(image, 0, 0, 1, 1)) AS pixels FROM pictures;";
    let rows = select(work.path(), &(pictures("in", "") + query));
    assert_eq!(rows.len(), 17);
    for row in &rows {
        let first = rows.iter().find(|other| other["kind"] == row["kind"]).expect("the row itself");
        assert!(row["pixels"].is_string() && row["pixels"] == first["pixels"], "{} and {}", row["name"], first["name"]);
    }
}

#[test]
fn every_image_function_counts_unreadable_images_but_not_null() {
    let work = workspace();
    std::fs::write(work.path().join("in.json"), "{\"image\": \"/9j/4AAQ\", \"objects\": []}\n{}\n").expect("writable");
    let sql = "CREATE TABLE t (image BYTES, objects DETECTIONS, width AS IMAGE_WIDTH(image))
               WITH ('connector' = 'filesystem', 'path' = 'in.json', 'format' = 'json');
               SELECT TO_BASE64(image) AS encoded, width, IMAGE_JPEG(image), IMAGE_CROP(image, 0, 0, 1, 1), IMAGE_RANGE(image),
                 IMAGE_DRAW(image, objects), IMAGE_BLUR(image, objects) FROM t WHERE IMAGE_HEIGHT(image) IS NULL;";

    let done = prepare_with_summary(work.path(), sql).done().success();
    let rows = objects(&done.stdout);
    assert!(rows[0]["encoded"] == "/9j/4AAQ" && rows[1]["encoded"].is_null(), "{rows:?}");
    assert!(
        done.stderr.contains("unreadable images: 7.") && done.stderr.contains("JPEG image is truncated"),
        "{done:?}"
    );
}

#[test]
fn ten_bit_image_is_reported_as_flat_unless_it_gets_a_range() {
    let work = workspace();
    std::fs::write(work.path().join("deep.pgm"), b"P5 2 1 65535\n\0\xcc\x03\xfc").expect("writable");

    for (image, pixels) in [
        ("image", "010101040404"),
        ("IMAGE_RANGE(image)", "000000FFFFFF"),
        ("IMAGE_RANGE(image, 0, 1020)", "333333FFFFFF"),
    ] {
        let query = format!("SELECT RIGHT(HEX(IMAGE_CROP({image}, 0, 0, 1, 1)), 12) AS pixels FROM pictures;");
        let done = prepare_with_summary(work.path(), &(pictures("deep.pgm", "") + &query)).done().success();
        assert_eq!(objects(&done.stdout)[0]["pixels"], pixels);
        assert_eq!(done.stderr.contains("flat images: 1."), image == "image", "{done:?}");
    }
}
