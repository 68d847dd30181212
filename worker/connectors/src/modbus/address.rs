//! Ranges of Modbus addresses, and the requests that read them.

/// The four address spaces of a device. Each value is the code of the function that reads it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RegisterKind {
    Coil = 1,
    Discrete = 2,
    Holding = 3,
    Input = 4,
}

impl RegisterKind {
    pub const ALL: [RegisterKind; 4] = [Self::Coil, Self::Discrete, Self::Holding, Self::Input];

    pub fn name(self) -> &'static str {
        match self {
            Self::Coil => "coil",
            Self::Discrete => "discrete",
            Self::Holding => "holding",
            Self::Input => "input",
        }
    }

    /// Whether an address has one bit instead of 16.
    pub fn is_single_bit(self) -> bool {
        matches!(self, Self::Coil | Self::Discrete)
    }

    /// The number of addresses that fit into a response of this many registers.
    pub fn count_addresses(self, registers: u16) -> u16 {
        if self.is_single_bit() { registers * 16 } else { registers }
    }
}

/// Consecutive addresses, counted from 0 as on the wire.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct AddressRange {
    pub kind: RegisterKind,
    pub start: u16,
    pub count: u16,
}

impl AddressRange {
    pub fn end(self) -> u32 {
        u32::from(self.start) + u32::from(self.count)
    }

    pub fn contains(self, other: AddressRange) -> bool {
        self.kind == other.kind && self.start <= other.start && other.end() <= self.end()
    }

    /// Devices reject a request that includes an undefined address, so only adjacent or overlapping ranges merge.
    fn merge(self, later: AddressRange, registers_max: u16) -> Option<AddressRange> {
        if self.kind != later.kind || u32::from(later.start) > self.end() {
            return None;
        }

        let count = u16::try_from(self.end().max(later.end()) - u32::from(self.start)).ok()?;
        (count <= self.kind.count_addresses(registers_max)).then_some(AddressRange { count, ..self })
    }
}

/// Merges the ranges of values into requests. No value is split, because it could change between two requests.
pub fn plan_requests(mut values: Vec<AddressRange>, registers_max: u16) -> Vec<AddressRange> {
    values.sort();

    let mut requests: Vec<AddressRange> = Vec::new();
    for value in values {
        if let Some(last) = requests.last_mut()
            && let Some(merged) = last.merge(value, registers_max)
        {
            *last = merged;
        } else {
            requests.push(value);
        }
    }
    requests
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn requests_have_whole_values_and_no_other_addresses(
            values in prop::collection::vec((0..4_usize, 65_500..=65_532_u16, 1..=4_u16), 1..40),
            registers_max in 4..20_u16,
        ) {
            let values: Vec<_> = values
                .into_iter()
                .map(|(kind, start, count)| AddressRange { kind: RegisterKind::ALL[kind], start, count })
                .collect();
            let requests = plan_requests(values.clone(), registers_max);

            prop_assert!(values.iter().all(|value| requests.iter().any(|request| request.contains(*value))));
            for request in requests {
                prop_assert!(request.count <= request.kind.count_addresses(registers_max));
                for offset in 0..request.count {
                    let address = AddressRange { start: request.start + offset, count: 1, ..request };
                    prop_assert!(values.iter().any(|value| value.contains(address)));
                }
            }
        }
    }
}
