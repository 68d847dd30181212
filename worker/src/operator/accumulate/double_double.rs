//! Arithmetic with twice the precision of a double, for sums whose large terms would otherwise cancel out.

/// A double-double number, accurate to about 32 digits.
#[derive(Clone, Copy, Default)]
pub struct DoubleDouble(pub f64, pub f64);

impl DoubleDouble {
    pub fn of_sum(a: f64, b: f64) -> DoubleDouble {
        let sum = a + b;
        let part = sum - a;
        DoubleDouble(sum, (a - (sum - part)) + (b - part))
    }

    pub fn of_product(a: f64, b: f64) -> DoubleDouble {
        let product = a * b;
        DoubleDouble(product, a.mul_add(b, -product))
    }

    pub fn plus(self, other: DoubleDouble) -> DoubleDouble {
        let high = DoubleDouble::of_sum(self.0, other.0);
        let low = DoubleDouble::of_sum(self.1, other.1);
        let sum = DoubleDouble::of_sum(high.0, high.1 + low.0);
        DoubleDouble::of_sum(sum.0, sum.1 + low.1)
    }

    pub fn minus(self, other: DoubleDouble) -> DoubleDouble {
        self.plus(DoubleDouble(-other.0, -other.1))
    }

    pub fn times(self, other: DoubleDouble) -> DoubleDouble {
        let high = DoubleDouble::of_product(self.0, other.0);
        DoubleDouble::of_sum(high.0, high.1 + (self.0 * other.1 + self.1 * other.0))
    }

    pub fn square(self) -> DoubleDouble {
        let high = DoubleDouble::of_product(self.0, self.0);
        DoubleDouble::of_sum(high.0, high.1 + 2.0 * self.0 * self.1)
    }

    pub fn over(self, n: f64) -> DoubleDouble {
        let first = self.0 / n;
        let rest = self.minus(DoubleDouble::of_product(first, n));
        DoubleDouble::of_sum(first, (rest.0 + rest.1) / n)
    }
}
