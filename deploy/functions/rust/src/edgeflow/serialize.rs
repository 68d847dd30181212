//! Converts the state of aggregates and process table functions to bytes. Checkpoints hold these, so they never change.

use super::values::{Date, Interval, Timestamp, TimestampLtz};
use std::collections::{BTreeMap, VecDeque};

pub const CHANGED_LAYOUT: &str = "the stored state has other fields than the function reads; a process table function \
                                  that changes them must raise STATE_VERSION and implement `upgrade`";

/// A value that EdgeFlow stores between calls and in its checkpoints. The macro `state!` implements it for a struct.
pub trait State: Sized {
    fn put(&self, out: &mut Vec<u8>);
    fn get(bytes: &mut &[u8]) -> Self;
}

macro_rules! plain_state {
    ($($type:ty),+) => {
        $(impl State for $type {
            #[inline]
            fn put(&self, out: &mut Vec<u8>) {
                out.extend_from_slice(&self.to_le_bytes());
            }

            #[inline]
            fn get(bytes: &mut &[u8]) -> $type {
                let (value, rest) = bytes.split_first_chunk().expect(CHANGED_LAYOUT);
                *bytes = rest;
                <$type>::from_le_bytes(*value)
            }
        })+
    };
}
plain_state!(i8, i16, i32, i64, u8, u16, u32, u64, f32, f64);

impl State for bool {
    fn put(&self, out: &mut Vec<u8>) {
        u8::from(*self).put(out);
    }

    fn get(bytes: &mut &[u8]) -> bool {
        u8::get(bytes) != 0
    }
}

impl<T: State> State for Vec<T> {
    fn put(&self, out: &mut Vec<u8>) {
        (self.len() as u32).put(out);
        self.iter().for_each(|item| item.put(out));
    }

    fn get(bytes: &mut &[u8]) -> Vec<T> {
        (0..u32::get(bytes)).map(|_| T::get(bytes)).collect()
    }
}

impl State for String {
    fn put(&self, out: &mut Vec<u8>) {
        (self.len() as u32).put(out);
        out.extend_from_slice(self.as_bytes());
    }

    fn get(bytes: &mut &[u8]) -> String {
        String::from_utf8_lossy(&Vec::<u8>::get(bytes)).into_owned()
    }
}

impl<T: State> State for Option<T> {
    fn put(&self, out: &mut Vec<u8>) {
        self.is_some().put(out);
        self.iter().for_each(|value| value.put(out));
    }

    fn get(bytes: &mut &[u8]) -> Option<T> {
        bool::get(bytes).then(|| T::get(bytes))
    }
}

impl<T: State> State for VecDeque<T> {
    fn put(&self, out: &mut Vec<u8>) {
        (self.len() as u32).put(out);
        self.iter().for_each(|item| item.put(out));
    }

    fn get(bytes: &mut &[u8]) -> Self {
        <Vec<T> as State>::get(bytes).into()
    }
}

impl<K: State + Ord, V: State> State for BTreeMap<K, V> {
    fn put(&self, out: &mut Vec<u8>) {
        (self.len() as u32).put(out);
        for (key, value) in self {
            key.put(out);
            value.put(out);
        }
    }

    fn get(bytes: &mut &[u8]) -> Self {
        let mut map = BTreeMap::new();
        for _ in 0..u32::get(bytes) {
            map.insert(K::get(bytes), V::get(bytes));
        }
        map
    }
}

macro_rules! time_state {
    ($($type:ident),+) => {
        $(impl State for $type {
            fn put(&self, out: &mut Vec<u8>) {
                self.0.put(out);
            }

            fn get(bytes: &mut &[u8]) -> $type {
                $type(State::get(bytes))
            }
        })+
    };
}
time_state!(Date, Timestamp, TimestampLtz, Interval);
