//! Reports unreadable and flat images to the task of the current thread. An image function can be part of any operator's
//! expressions, and kernels know no metrics.

use ef_vision::{ImageHeader, RgbImage};
use std::cell::RefCell;

/// An image with fewer grey levels is flat. The limit for 16-bit files covers the values of sensors with up to 13 bits.
const FLAT_LEVELS: u8 = 8;
const FLAT_DEEP_LEVELS: u8 = 33;

/// A problem of one image that does not fail the job.
#[derive(Clone, Debug)]
pub enum ImageFault {
    Unreadable(String),
    /// The image has almost no contrast, for this likely reason.
    Flat(&'static str),
}

impl ImageFault {
    pub fn check_contrast(header: &ImageHeader, image: &RgbImage<'_>) -> Option<ImageFault> {
        if header.is_deep {
            let cause = "it has more than 8 bits and uses little of their range; set the model's 'image.range', or apply \
                         IMAGE_RANGE first";
            return image.is_flatter_than(FLAT_DEEP_LEVELS).then_some(ImageFault::Flat(cause));
        }
        image.is_flatter_than(FLAT_LEVELS).then_some(ImageFault::Flat("the camera may be covered or in the dark"))
    }
}

type FaultHandler = Box<dyn Fn(ImageFault)>;

thread_local! {
    static HANDLER: RefCell<Option<FaultHandler>> = const { RefCell::new(None) };
}

/// Sets the receiver of the faults that this thread reports.
pub fn set_fault_handler(handler: impl Fn(ImageFault) + 'static) {
    HANDLER.set(Some(Box::new(handler)));
}

pub fn report_fault(fault: ImageFault) {
    HANDLER.with_borrow(|handler| {
        if let Some(handler) = handler {
            handler(fault);
        }
    });
}
