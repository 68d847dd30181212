//! How a column is stored in a device, and which SQL types hold all of its values.

use super::address::{AddressRange, RegisterKind};
use ef_proto::schema::{DataType, Field};

const DECIMAL_DIGITS_MAX: u32 = 38;
/// A 64-bit integer times a scale of this many digits fits into a DECIMAL.
const SCALE_DIGITS_MAX: usize = 18;

/// A column of a table, with its place in the device.
#[derive(Clone, Debug)]
pub struct RegisterColumn {
    pub field: Field,
    pub range: AddressRange,
    pub encoding: ValueEncoding,
    pub byte_order: ByteOrder,
    pub scale: Option<ScaleFactor>,
}

/// The meaning of a column's registers. A number is as wide as its range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ValueEncoding {
    /// Bit 0 is the least significant one, and the only one of a coil or discrete input.
    Bit(u8),
    Signed,
    Unsigned,
    Float,
    Text,
    Array,
}

/// How the bytes of a number differ from big-endian.
#[derive(Clone, Copy, Debug, Default)]
pub struct ByteOrder {
    pub is_low_word_first: bool,
    pub is_low_byte_first: bool,
}

impl ByteOrder {
    /// Accepts the names of `READ_INT`, and those of devices' manuals.
    pub fn parse(name: &str) -> Option<ByteOrder> {
        match name.to_ascii_lowercase().as_str() {
            "big" | "abcd" => Some(ByteOrder { is_low_word_first: false, is_low_byte_first: false }),
            "swapped" | "cdab" => Some(ByteOrder { is_low_word_first: true, is_low_byte_first: false }),
            "little" | "dcba" => Some(ByteOrder { is_low_word_first: true, is_low_byte_first: true }),
            "badc" => Some(ByteOrder { is_low_word_first: false, is_low_byte_first: true }),
            _ => None,
        }
    }
}

/// The factor `digits / 10^decimals`. As a float, it would turn 3 × 0.1 into 0.30000000000000004.
#[derive(Clone, Copy, Debug)]
pub struct ScaleFactor {
    pub digits: i64,
    pub decimals: u32,
}

impl ScaleFactor {
    pub const ONE: ScaleFactor = ScaleFactor { digits: 1, decimals: 0 };

    pub fn parse(text: &str) -> Option<ScaleFactor> {
        let (whole, fraction) = text.trim().split_once('.').unwrap_or((text.trim(), ""));
        let fraction = fraction.trim_end_matches('0');
        if whole.len() + fraction.len() > SCALE_DIGITS_MAX || !fraction.bytes().all(|byte| byte.is_ascii_digit()) {
            return None;
        }

        let digits = format!("{whole}{fraction}").parse().ok().filter(|digits| *digits != 0)?;
        Some(ScaleFactor { digits, decimals: fraction.len() as u32 })
    }
}

/// The value of `'fields.X.register'`, whose address still includes the table's base.
pub struct RegisterSpec {
    pub kind: RegisterKind,
    pub address: u32,
    pub count: u16,
    pub encoding: ValueEncoding,
}

impl RegisterSpec {
    pub fn parse(text: &str) -> Option<RegisterSpec> {
        let text = text.to_ascii_lowercase();
        let parts: Vec<&str> = text.split(':').map(str::trim).collect();
        let [kind, address, value_type @ ..] = parts.as_slice() else { return None };

        let kind = RegisterKind::ALL.into_iter().find(|known| known.name() == *kind)?;
        let address = match address.strip_prefix("0x") {
            Some(digits) => u32::from_str_radix(digits, 16).ok()?,
            None => address.parse().ok()?,
        };
        let (encoding, count) = parse_value_type(kind, value_type)?;
        (count > 0).then_some(RegisterSpec { kind, address, count, encoding })
    }
}

/// Returns the encoding and the number of addresses.
fn parse_value_type(kind: RegisterKind, parts: &[&str]) -> Option<(ValueEncoding, u16)> {
    Some(match parts {
        ["array", count] => (ValueEncoding::Array, count.parse().ok()?),
        [] if kind.is_single_bit() => (ValueEncoding::Bit(0), 1),
        _ if kind.is_single_bit() => return None,
        ["bit", bit] => (ValueEncoding::Bit(bit.parse().ok().filter(|bit| *bit < 16)?), 1),
        ["string", count] => (ValueEncoding::Text, count.parse().ok()?),
        ["float32"] => (ValueEncoding::Float, 2),
        ["float64"] => (ValueEncoding::Float, 4),
        [name] => {
            let signed_name = name.strip_prefix('u').unwrap_or(name);
            let index = ["int16", "int32", "int48", "int64"].iter().position(|known| *known == signed_name)?;
            (if name.starts_with('u') { ValueEncoding::Unsigned } else { ValueEncoding::Signed }, index as u16 + 1)
        }
        _ => return None,
    })
}

impl ValueEncoding {
    pub fn is_number(self) -> bool {
        matches!(self, Self::Signed | Self::Unsigned | Self::Float)
    }
}

impl RegisterColumn {
    /// Checks that the column's type holds every value. Err: the narrowest types that do.
    pub fn check_type(&self) -> Result<(), String> {
        let accepted = match self.encoding {
            ValueEncoding::Bit(_) => vec![DataType::Boolean],
            ValueEncoding::Text => vec![DataType::String],
            ValueEncoding::Array if self.range.kind.is_single_bit() => vec![DataType::Array(DataType::Boolean.into())],
            ValueEncoding::Array => vec![DataType::Array(DataType::Int32.into())],
            ValueEncoding::Float if self.range.count == 2 && self.scale.is_none() => {
                vec![DataType::Float32, DataType::Float64]
            }
            ValueEncoding::Float => vec![DataType::Float64],
            ValueEncoding::Signed | ValueEncoding::Unsigned if self.fits_integers_into(&self.field.ty) => return Ok(()),
            ValueEncoding::Signed | ValueEncoding::Unsigned => self.suggest_integer_types(),
        };

        if accepted.contains(&self.field.ty) {
            return Ok(());
        }
        Err(accepted.iter().map(ToString::to_string).collect::<Vec<_>>().join(" or "))
    }

    /// The factor from a register's integer to the unscaled value of a column with this many decimals.
    pub fn find_exact_factor(&self, decimals: i8) -> Option<i128> {
        let scale = self.scale.unwrap_or(ScaleFactor::ONE);
        let further_decimals = u32::try_from(decimals).ok()?.checked_sub(scale.decimals)?;
        10_i128.checked_pow(further_decimals)?.checked_mul(scale.digits.into())
    }

    fn fits_integers_into(&self, ty: &DataType) -> bool {
        match *ty {
            DataType::Int16 => self.stays_between(i16::MIN.into(), i16::MAX.into(), 0),
            DataType::Int32 => self.stays_between(i32::MIN.into(), i32::MAX.into(), 0),
            DataType::Int64 => self.stays_between(i64::MIN.into(), i64::MAX.into(), 0),
            DataType::Decimal { precision, scale } => {
                let greatest = 10_i128.pow(precision.into()) - 1;
                self.stays_between(-greatest, greatest, scale)
            }
            DataType::Float32 => self.range.count == 1,
            // A scaled value is a measurement, which may be rounded to 15 digits.
            DataType::Float64 => self.range.count < 4 || self.scale.is_some(),
            _ => false,
        }
    }

    fn stays_between(&self, least: i128, greatest: i128, decimals: i8) -> bool {
        let values = 1_i128 << (16 * self.range.count);
        let lowest = if self.encoding == ValueEncoding::Signed { -values / 2 } else { 0 };
        let Some(factor) = self.find_exact_factor(decimals) else { return false };

        [lowest, lowest + values - 1]
            .into_iter()
            .all(|extreme| extreme.checked_mul(factor).is_some_and(|scaled| (least..=greatest).contains(&scaled)))
    }

    fn suggest_integer_types(&self) -> Vec<DataType> {
        let decimals = self.scale.map_or(0, |scale| scale.decimals);
        let decimal_types = (decimals.max(1)..=DECIMAL_DIGITS_MAX)
            .map(|precision| DataType::Decimal { precision: precision as u8, scale: decimals as i8 });
        let mut exact_types = [DataType::Int16, DataType::Int32, DataType::Int64].into_iter().chain(decimal_types);

        let exact = exact_types.find(|ty| self.fits_integers_into(ty));
        exact.into_iter().chain(self.fits_integers_into(&DataType::Float64).then_some(DataType::Float64)).collect()
    }
}
