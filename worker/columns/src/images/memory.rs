//! Bounds the large images that a process holds decoded at once. A file of a few kilobytes can take hundreds of megabytes,
//! and every core and every task may decode one.

use ef_vision::{ImageHeader, PIXELS_MAX};
use std::sync::{Condvar, Mutex, PoisonError};

/// An image up to this size, a 4K frame, never waits.
const SMALL_PIXELS: usize = 1 << 23;

static FREE_PIXELS: Mutex<usize> = Mutex::new(PIXELS_MAX);
static RELEASED: Condvar = Condvar::new();

/// Held by the thread that is served next, so that smaller images cannot overtake its image for ever.
static TURN: Mutex<()> = Mutex::new(());

/// The right to hold one image decoded.
#[must_use]
pub struct PixelPermit(usize);

/// Waits until this image file may be decoded. A thread must hold at most one permit.
pub fn reserve_pixels(file: &[u8]) -> PixelPermit {
    ImageHeader::read(file).map_or(PixelPermit(0), |header| PixelPermit::acquire(&header))
}

impl PixelPermit {
    /// Like [`reserve_pixels`], for a file whose header has been read.
    pub fn acquire(header: &ImageHeader) -> PixelPermit {
        let (width, height) = header.size();
        let pixels = width * height;
        if pixels <= SMALL_PIXELS {
            return PixelPermit(0);
        }

        let _turn = TURN.lock();
        let free = FREE_PIXELS.lock().unwrap_or_else(PoisonError::into_inner);
        *RELEASED.wait_while(free, |free| *free < pixels).unwrap_or_else(PoisonError::into_inner) -= pixels;
        PixelPermit(pixels)
    }
}

impl Drop for PixelPermit {
    fn drop(&mut self) {
        if self.0 > 0 {
            *FREE_PIXELS.lock().unwrap_or_else(PoisonError::into_inner) += self.0;
            RELEASED.notify_all();
        }
    }
}
