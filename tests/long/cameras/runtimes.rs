//! A real detector in tract, which is not optimized in the tests' build.

use crate::full::cameras::images::assert_reference_person;

#[test]
#[ignore = "needs ../shared"]
fn each_model_gives_the_reference_person_in_tract() {
    assert_reference_person(&[("yolox_nano.onnx", "tract", 0.005), ("yolox_nano_int8.onnx", "tract", 0.05)]);
}
