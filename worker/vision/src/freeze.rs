//! Recognizes a camera that keeps sending one picture.
//!
//! The noise of a working sensor makes its frames differ. A frozen picture repeats exactly, except around the key frames of
//! its encoder. So a camera is frozen while exact repeats keep coming, and the frames between them hardly differ.

use crate::image::RgbImage;
use crate::motion::MotionSignature;

/// Encoding a picture again changes the mean grey of a cell by at most this.
const ENCODER_NOISE: u8 = 3;

struct RepeatedPicture {
    signature: MotionSignature,
    first_ms: i64,
    last_ms: i64,
}

/// Watches the frames of one camera.
pub struct FreezeDetector {
    timeout_ms: u64,
    checksum: Option<u32>,
    repeated: Option<RepeatedPicture>,
}

impl FreezeDetector {
    /// With a timeout of 0, no camera is frozen.
    pub fn new(timeout_ms: u64) -> FreezeDetector {
        FreezeDetector { timeout_ms, checksum: None, repeated: None }
    }

    /// Returns whether the picture has been frozen for the timeout.
    pub fn check_frame(&mut self, image: &RgbImage<'_>, time_ms: i64) -> bool {
        if self.timeout_ms == 0 {
            return false;
        }

        let checksum = crc32fast::hash(&image.pixels);
        if self.checksum.replace(checksum) == Some(checksum) {
            let picture = self.repeated.get_or_insert_with(|| RepeatedPicture {
                signature: MotionSignature::of(image),
                first_ms: time_ms,
                last_ms: time_ms,
            });
            picture.last_ms = time_ms;
        } else {
            self.repeated.take_if(|picture| {
                time_ms.abs_diff(picture.last_ms) > self.timeout_ms / 2
                    || picture.signature.measure_change(&MotionSignature::of(image)) > ENCODER_NOISE
            });
        }
        self.repeated.as_ref().is_some_and(|picture| time_ms.abs_diff(picture.first_ms) >= self.timeout_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list_frozen_seconds(timeout_ms: u64, greys: &[u8]) -> Vec<usize> {
        let mut detector = FreezeDetector::new(timeout_ms);
        (0..greys.len())
            .filter(|second| detector.check_frame(&RgbImage::new(1, 1, vec![greys[*second]; 3]), *second as i64 * 1000))
            .collect()
    }

    #[test]
    fn repeated_picture_is_frozen_across_key_frames_until_it_changes() {
        assert_eq!(list_frozen_seconds(4_000, &[90, 90, 90, 92, 92, 91, 91, 99, 99]), [5, 6]);
    }

    #[test]
    fn noise_and_a_timeout_of_zero_are_not_frozen() {
        assert!(list_frozen_seconds(4_000, &[90, 90, 91, 90, 91, 90, 91, 90, 91]).is_empty());
        assert!(list_frozen_seconds(0, &[90; 9]).is_empty());
    }
}
