//! Arithmetic with twice the precision of a double, for sums whose large terms would otherwise cancel out.

/// A number that is the sum of two doubles, accurate to about 32 digits.
#[derive(Clone, Copy, Default)]
pub struct DoubleDouble {
    /// The nearest double.
    pub high: f64,
    /// The rounding error of `high`.
    pub low: f64,
}

impl DoubleDouble {
    /// Adds two doubles without losing the rounding error (Knuth's TwoSum).
    pub fn from_exact_sum(a: f64, b: f64) -> DoubleDouble {
        let sum = a + b;
        let rounded_b = sum - a;
        DoubleDouble { high: sum, low: (a - (sum - rounded_b)) + (b - rounded_b) }
    }

    /// Multiplies two doubles. The fused multiply-add yields the product's rounding error.
    pub fn from_exact_product(a: f64, b: f64) -> DoubleDouble {
        let product = a * b;
        DoubleDouble { high: product, low: a.mul_add(b, -product) }
    }

    pub fn plus(self, other: DoubleDouble) -> DoubleDouble {
        let highs = DoubleDouble::from_exact_sum(self.high, other.high);
        let lows = DoubleDouble::from_exact_sum(self.low, other.low);
        let sum = DoubleDouble::from_exact_sum(highs.high, highs.low + lows.high);
        DoubleDouble::from_exact_sum(sum.high, sum.low + lows.low)
    }

    pub fn minus(self, other: DoubleDouble) -> DoubleDouble {
        self.plus(DoubleDouble { high: -other.high, low: -other.low })
    }

    pub fn times(self, other: DoubleDouble) -> DoubleDouble {
        let product = DoubleDouble::from_exact_product(self.high, other.high);
        DoubleDouble::from_exact_sum(product.high, product.low + (self.high * other.low + self.low * other.high))
    }

    pub fn square(self) -> DoubleDouble {
        let product = DoubleDouble::from_exact_product(self.high, self.high);
        DoubleDouble::from_exact_sum(product.high, product.low + 2.0 * self.high * self.low)
    }

    pub fn divided_by(self, divisor: f64) -> DoubleDouble {
        let quotient = self.high / divisor;
        let remainder = self.minus(DoubleDouble::from_exact_product(quotient, divisor));
        DoubleDouble::from_exact_sum(quotient, (remainder.high + remainder.low) / divisor)
    }
}
