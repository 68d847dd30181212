//! The functions that a module imports from EdgeFlow, and the buffer into which EdgeFlow writes a call's input.

use super::callbacks::{EventDispatcher, Process, ProcessEvent};
use std::cell::RefCell;

#[link(wasm_import_module = "edgeflow")]
unsafe extern "C" {
    fn fail(message: *const u8, length: usize);
    fn act(action: u32, bytes: *const u8, length: usize, number: i64);
}

thread_local! {
    /// It consists of words, so that it is aligned for all numbers.
    static INPUT: RefCell<Vec<u64>> = const { RefCell::new(Vec::new()) };
}

/// Allocates the buffer for the input of the next calls and returns its address.
#[unsafe(no_mangle)]
extern "C" fn edgeflow_reserve(bytes: u32) -> u32 {
    static HOOK: std::sync::Once = std::sync::Once::new();
    HOOK.call_once(|| {
        std::panic::set_hook(Box::new(|panic| {
            let message = panic.to_string();
            // SAFETY: EdgeFlow only reads the message.
            unsafe { fail(message.as_ptr(), message.len()) };
        }));
    });

    INPUT.with_borrow_mut(|input| {
        let words = (bytes as usize).div_ceil(8).max(1);
        if input.len() < words {
            // Free the old buffer first, so that the memory need not hold both.
            *input = Vec::new();
            input.resize(words, 0);
        }
        input.as_mut_ptr() as usize as u32
    })
}

/// Handles an event whose `length` bytes are in the input buffer.
pub fn handle_process_event<P: Process>(dispatcher: &mut EventDispatcher<P>, event: u32, length: usize, number: i64) {
    use ProcessEvent::{Load, Open, Row, Save, Timer};
    let event = [Open, Load, Row, Timer, Save][event as usize];

    INPUT.with_borrow(|words| {
        // SAFETY: any words are valid bytes.
        let input: &[u8] = unsafe { std::slice::from_raw_parts(words.as_ptr().cast(), size_of_val(words.as_slice())) };
        dispatcher.dispatch_event(event, &input[..length], number, &mut |action, bytes, number| {
            // SAFETY: EdgeFlow only reads the bytes.
            unsafe { act(action as u32, bytes.as_ptr(), bytes.len(), number) }
        });
    });
}
