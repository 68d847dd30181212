//! The options of a `modbus` table. The address base and the byte order have no defaults, because a wrong guess gives
//! plausible values.

use super::address::{AddressRange, plan_requests};
use super::column::{ByteOrder, RegisterColumn, RegisterSpec, ScaleFactor};
use super::endpoint::ModbusEndpoint;
use ef_proto::connector::{OptionError, OptionSpec, TableOptions, units};
use ef_proto::schema::{Field, Schema};
use std::ops::RangeInclusive;

pub const URL: OptionSpec = OptionSpec::new(
    "url",
    "'tcp://host:502', 'rtu+tcp://host:502', or a port like '/dev/ttyUSB0' in \
     'rtu:///dev/ttyUSB0?baud=19200&parity=even&stop-bits=1'",
    "Address of the device or gateway, or the serial line.",
)
.required();
const UNITS: OptionSpec =
    OptionSpec::new("units", "different ids up to 255, like '1,2,10-20'", "The units that are polled, in this order.")
        .or("1");
const INTERVAL: OptionSpec =
    OptionSpec::new("scan.interval", "a duration from '10 ms' to '1 d'", "How often each unit is polled.").or("1 s");
const ADDRESS_BASE: OptionSpec = OptionSpec::new(
    "address.base",
    "'0' or '1', the number of the first register in the manual of the device",
    "Number that is subtracted from each address before it is sent.",
)
.required();
const BYTE_ORDERS: &str = "'big' or 'ABCD', 'swapped' or 'CDAB', 'little' or 'DCBA', or 'BADC'";
const BYTE_ORDER: OptionSpec =
    OptionSpec::new("byte-order", BYTE_ORDERS, "Order of a value's bytes; required for numbers of several registers.");
const REGISTER: OptionSpec = OptionSpec::new(
    "fields.X.register",
    "'coil:7', 'discrete:7', or a register with its type, like 'holding:7:int16' or 'input:7:float32'; the types are \
     int16 to int64, uint16 to uint64, float32, float64, bit:N, string:N and array:N",
    "Where column X is in the device.",
)
.required();
const SCALE: OptionSpec = OptionSpec::new(
    "fields.X.scale",
    "a decimal number other than 0, like '0.001'",
    "Factor for the values of column X.",
);
const COLUMN_BYTE_ORDER: OptionSpec =
    OptionSpec::new("fields.X.byte-order", BYTE_ORDERS, "Replaces 'byte-order' for column X.");
const TIMEOUT: OptionSpec =
    OptionSpec::new("request.timeout", "a duration from '10 ms' to '1 min'", "How long a response may take.").or("1 s");
const PAUSE: OptionSpec =
    OptionSpec::new("request.pause", "a duration up to '1 min'", "Pause before each request, for slow devices.")
        .or("0 ms");
const MAX_REGISTERS: OptionSpec = OptionSpec::new(
    "request.max-registers",
    "an integer from 1 to '125'",
    "Maximum number of registers per request; 16 coils count as one. Only adjacent addresses share a request, and \
     no value is split.",
)
.or("125");
const LOG_SIZE: OptionSpec = OptionSpec::new(
    "ingest.log.max-size",
    "a size of at least '1 mb'",
    "Maximum size of the on-disk log of readings; while it is full, new readings are lost.",
)
.or("1 gb");

pub const OPTIONS: &[&OptionSpec] = &[
    &URL,
    &UNITS,
    &INTERVAL,
    &ADDRESS_BASE,
    &BYTE_ORDER,
    &REGISTER,
    &SCALE,
    &COLUMN_BYTE_ORDER,
    &TIMEOUT,
    &PAUSE,
    &MAX_REGISTERS,
    &LOG_SIZE,
];

const MINUTE_MS: u64 = 60_000;
const DAY_MS: u64 = 86_400_000;
/// It bounds the size of one reading.
const COLUMNS_MAX: usize = 4_096;

/// The options of a Modbus source.
#[derive(Clone, Debug)]
pub struct ModbusOptions {
    pub url: String,
    pub endpoint: ModbusEndpoint,
    pub units: Vec<u8>,
    pub interval_ms: u64,
    pub timeout_ms: u64,
    pub pause_ms: u64,
    pub log_bytes: u64,
    pub columns: Vec<RegisterColumn>,
    /// They read all declared columns, so that a row's status does not depend on the query.
    pub requests: Vec<AddressRange>,
}

/// The table's options that apply to each column.
struct RegisterLayout {
    address_base: u32,
    byte_order: Option<ByteOrder>,
    registers_max: u16,
}

impl ModbusOptions {
    pub fn parse(options: &mut TableOptions, schema: &Schema) -> Result<ModbusOptions, OptionError> {
        let (url, endpoint) = URL.get(options, |url| Some((url.to_owned(), ModbusEndpoint::parse(url)?)))?;
        let units = UNITS.get(options, parse_units)?;
        if endpoint.is_rtu() && units.contains(&0) {
            return Err(UNITS.error(options, "option 'units': 0 is the broadcast address of RTU, expected 1 to 255"));
        }
        if !(1..=COLUMNS_MAX).contains(&schema.len()) {
            let message = format!("found {} columns for registers, expected 1 to {COLUMNS_MAX}", schema.len());
            return Err(options.error("connector", message));
        }

        let layout = RegisterLayout {
            address_base: ADDRESS_BASE.choice(options, [("0", 0), ("1", 1)])?,
            byte_order: BYTE_ORDER.read(options, ByteOrder::parse)?,
            registers_max: MAX_REGISTERS
                .get(options, |text| units::parse_number(text).filter(|count: &u16| (1..=125).contains(count)))?,
        };
        let columns: Vec<RegisterColumn> =
            schema.fields.iter().map(|field| layout.parse_column(options, field)).collect::<Result<_, _>>()?;

        Ok(ModbusOptions {
            url,
            endpoint,
            units,
            interval_ms: INTERVAL.get(options, |text| parse_duration_in(text, 10..=DAY_MS))?,
            timeout_ms: TIMEOUT.get(options, |text| parse_duration_in(text, 10..=MINUTE_MS))?,
            pause_ms: PAUSE.get(options, |text| parse_duration_in(text, 0..=MINUTE_MS))?,
            log_bytes: LOG_SIZE
                .get(options, |text| units::parse_memory_bytes(text).filter(|bytes| *bytes >= 1 << 20))?,
            requests: plan_requests(columns.iter().map(|column| column.range).collect(), layout.registers_max),
            columns,
        })
    }
}

impl RegisterLayout {
    fn parse_column(&self, options: &mut TableOptions, field: &Field) -> Result<RegisterColumn, OptionError> {
        let name = &field.name;
        let register_option = REGISTER.of_column(name);
        let register = register_option.get(options, RegisterSpec::parse)?;
        let scale = SCALE.of_column(name).read(options, ScaleFactor::parse)?;

        let byte_order = COLUMN_BYTE_ORDER.of_column(name).read(options, ByteOrder::parse)?.or(self.byte_order);
        if byte_order.is_none() && register.encoding.is_number() && register.count > 1 {
            let message =
                format!("column `{name}` has several registers, but 'byte-order' is missing, expected {BYTE_ORDERS}");
            return Err(register_option.error(options, message));
        }

        let checked = self.resolve_range(&register).and_then(|range| {
            let byte_order = byte_order.filter(|_| !range.kind.is_single_bit()).unwrap_or_default();
            check_column(RegisterColumn { field: field.clone(), range, encoding: register.encoding, byte_order, scale })
        });
        checked.map_err(|problem| register_option.error(options, format!("column `{name}` {problem}")))
    }

    fn resolve_range(&self, register: &RegisterSpec) -> Result<AddressRange, String> {
        let RegisterSpec { kind, address, count, .. } = *register;
        let count_max = kind.count_addresses(self.registers_max);
        if count > count_max {
            return Err(format!(
                "has {count} addresses, expected at most {count_max} ('request.max-registers'); a value is never split"
            ));
        }

        let first = self.address_base;
        let last = first + 65_536 - u32::from(count);
        if !(first..=last).contains(&address) {
            return Err(format!(
                "has the address {address}, expected {first} to {last} with 'address.base' = '{first}'"
            ));
        }
        Ok(AddressRange { kind, start: (address - first) as u16, count })
    }
}

fn check_column(column: RegisterColumn) -> Result<RegisterColumn, String> {
    if !column.field.nullable {
        return Err("cannot be NOT NULL or a PRIMARY KEY, because a failed read gives NULL".into());
    }
    if column.scale.is_some() && !column.encoding.is_number() {
        return Err("has a scale, but its register is not a number".into());
    }

    match column.check_type() {
        Ok(()) => Ok(column),
        Err(accepted) => {
            Err(format!("is {}, which cannot hold all of its values, expected {accepted}", column.field.ty))
        }
    }
}

fn parse_units(text: &str) -> Option<Vec<u8>> {
    let mut ids = Vec::new();
    for item in text.split(',') {
        let (first, last) = item.split_once('-').unwrap_or((item, item));
        let range: RangeInclusive<u8> = first.trim().parse().ok()?..=last.trim().parse().ok()?;
        if range.is_empty() || ids.iter().any(|id: &u8| range.contains(id)) {
            return None;
        }
        ids.extend(range);
    }
    Some(ids)
}

fn parse_duration_in(text: &str, accepted_ms: RangeInclusive<u64>) -> Option<u64> {
    units::parse_duration_ms(text).filter(|duration_ms| accepted_ms.contains(duration_ms))
}
