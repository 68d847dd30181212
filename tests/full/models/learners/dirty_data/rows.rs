//! Seeded rows of machines at several sites, clean or dirty.

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

pub const COLUMNS: &str = "plant STRING, heat DOUBLE, rpm DOUBLE, flow DOUBLE, rated DOUBLE, kind STRING, \
                           failed INT, grade INT, power DOUBLE, speed INT, broken INT";

pub const USUAL_SITES: [&str; 3] = ["oslo", "bergen", "turku"];
/// Measures heat in degrees Fahrenheit.
pub const OUTLYING_SITE: &str = "boston";

/// Usual error codes, and some that no list has.
const ERROR_CODES: [f64; 5] = [65535.0, -32768.0, -9999.0, 655_350.0, 8.5e12];

#[derive(Clone, Copy, PartialEq)]
pub enum RowKind {
    Clean,
    /// With error codes in 1 % of the rows, including the second, and with a rare category.
    Dirty,
    /// Clean, but each tenth row is a fault for the detectors to find.
    Evaluation,
}

/// Returns lines of CSV.
pub fn generate_rows(seed: u64, site: &str, kind: RowKind, count: usize) -> Vec<String> {
    let site_seed = site.bytes().fold(seed, |seed, byte| seed.wrapping_mul(31).wrapping_add(byte.into()));
    let mut random = SmallRng::seed_from_u64(site_seed);
    let mut dirt = SmallRng::seed_from_u64(!site_seed);

    let generate_row = |number: usize| {
        let [heat, rpm, flow, noise] = [(); 4].map(|()| (0..12).map(|_| random.random::<f64>()).sum::<f64>() - 6.0);
        let speed = f64::from(random.random_bool(0.5));
        let stress = heat + 0.5 * flow + speed + 0.5 * noise;
        let is_broken = kind == RowKind::Evaluation && number.is_multiple_of(10);

        let celsius = 70.0 + 4.0 * heat + 80.0 * f64::from(is_broken);
        let heat = if site == OUTLYING_SITE { celsius * 1.8 + 32.0 } else { celsius };
        let mut values =
            [heat, 1500.0 + 600.0 * speed + 40.0 * rpm, 5.0 + 2.0 * speed + 0.3 * flow, 518.67, 40.0 + 6.0 * stress];
        let mut category = if speed == 0.0 { "small" } else { "large" };

        if kind == RowKind::Dirty && (number == 1 || dirt.random_bool(0.01)) {
            values[dirt.random_range(0..5)] = ERROR_CODES[dirt.random_range(0..ERROR_CODES.len())];
        }
        if kind == RowKind::Dirty && dirt.random_bool(0.002) {
            category = "rare";
        }

        let [heat, rpm, flow, rated, power] = values;
        let failed = u8::from(stress > 1.5);
        let grade = u8::from(stress > 0.0) + failed;
        format!(
            "{site},{heat:.3},{rpm:.2},{flow:.4},{rated},{category},{failed},{grade},{power:.3},{speed},{}\n",
            u8::from(is_broken)
        )
    };
    (0..count).map(generate_row).collect()
}
