//! Checks that the reads and writes of one register are linearizable: each seems to happen at one instant between its call
//! and its return.
//!
//! Every write has its own value, and the register starts at 0. Then the check is that of Gibbons and Korach ("Testing
//! shared memories", 1997). A value's zone runs from the first return to the last call among its write and its reads. If it
//! runs forward in time, the register holds that value throughout; otherwise it holds it at some instant of the zone.

use std::collections::BTreeMap;

/// The return time of a write whose outcome is unknown.
pub const NEVER: u64 = u64::MAX;

/// A completed read, or a write that may have taken effect. All times are distinct and positive, except [`NEVER`].
#[derive(Clone, Copy, Debug)]
pub struct RegisterOperation {
    pub is_write: bool,
    pub value: u64,
    pub called: u64,
    pub returned: u64,
}

/// Returns the first anomaly in a history.
pub fn check(history: &[RegisterOperation]) -> Result<(), String> {
    let writes = history
        .iter()
        .filter(|it| it.is_write)
        .map(|write| (write.value, (write.called, write.returned, write.called)));
    // For each value: the call of its write, the first return, and the last call.
    let mut zones: BTreeMap<u64, (u64, u64, u64)> = writes.chain([(0, (0, 0, 0))]).collect();
    for read in history.iter().filter(|it| !it.is_write) {
        let zone = zones.get_mut(&read.value).filter(|(written, ..)| *written < read.returned);
        let (_, first_return, last_call) =
            zone.ok_or_else(|| format!("not linearizable: nothing has written what {read:?} finds"))?;
        (*first_return, *last_call) = (read.returned.min(*first_return), read.called.max(*last_call));
    }
    for (held, (_, from, to)) in zones.iter().filter(|(_, (_, first_return, last_call))| first_return < last_call) {
        let intrudes = |(value, (_, first_return, last_call)): &(&u64, &(u64, u64, u64))| {
            *value != held && first_return < to && from < last_call
        };
        if let Some((other, _)) = zones.iter().find(intrudes) {
            return Err(format!(
                "not linearizable: the register holds {held} from {from} to {to}, but also {other} in between"
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::rngs::SmallRng;
    use rand::seq::SliceRandom;
    use rand::{RngExt, SeedableRng};

    /// Tries every order that respects real time.
    fn has_order(left: &[RegisterOperation], value: u64) -> bool {
        left.is_empty()
            || (0..left.len()).any(|at| {
                let (next, rest) = (left[at], [&left[..at], &left[at + 1..]].concat());
                let is_possible =
                    rest.iter().all(|other| other.returned > next.called) && (next.is_write || next.value == value);
                is_possible && has_order(&rest, next.value)
            })
    }

    #[test]
    fn verdict_is_that_of_trying_every_order() {
        let (mut random, mut linearizable) = (SmallRng::seed_from_u64(1), 0);
        for _ in 0..5000 {
            let mut times: Vec<u64> = (1..=12).collect();
            times.shuffle(&mut random);
            let operation = |(number, times): (u64, &[u64])| RegisterOperation {
                is_write: number <= 3,
                value: if number <= 3 { number } else { random.random_range(0..=3) },
                called: times[0].min(times[1]),
                returned: if number == 1 && random.random() { NEVER } else { times[0].max(times[1]) },
            };
            let history: Vec<RegisterOperation> = (1..).zip(times.chunks(2)).map(operation).collect();
            assert_eq!(check(&history).is_ok(), has_order(&history, 0), "{history:#?}");
            linearizable += u32::from(check(&history).is_ok());
        }
        assert!((500..4500).contains(&linearizable), "{linearizable}");
    }
}
