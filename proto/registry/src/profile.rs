//! The distribution of a model's input in ten bins, to which later data is compared.

use ef_proto::wire::generated::control::FeatureProfile;

const BINS: usize = 10;

/// Computes the distribution of a model input's values. Values that are not finite are left out.
pub fn of(name: &str, mut values: Vec<f64>) -> FeatureProfile {
    values.retain(|value| value.is_finite());
    values.sort_unstable_by(f64::total_cmp);
    let mut profile = FeatureProfile { name: name.into(), ..FeatureProfile::default() };
    if values.is_empty() {
        return profile;
    }
    profile.edges = (1..BINS).map(|decile| values[(decile * values.len()).div_ceil(BINS) - 1]).collect();
    profile.edges.dedup();
    let mut counts = vec![0u32; profile.edges.len() + 1];
    values.iter().for_each(|value| counts[bin(&profile, *value)] += 1);
    profile.shares = counts.into_iter().map(|count| f64::from(count) / values.len() as f64).collect();
    profile
}

#[inline]
pub fn bin(profile: &FeatureProfile, value: f64) -> usize {
    profile.edges.iter().filter(|edge| **edge < value).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bins_hold_a_tenth_each_and_equal_values_share_one() {
        let even = of("x", (1..=100).map(f64::from).chain([f64::NAN]).collect());
        assert_eq!(even.edges, [10., 20., 30., 40., 50., 60., 70., 80., 90.]);
        assert_eq!(even.shares, [0.1; 10]);
        let flag = of("x", (0..100).map(|i| f64::from(i % 4 == 0)).collect());
        assert_eq!((flag.edges, flag.shares), (vec![0., 1.], vec![0.75, 0.25, 0.]));
        assert!(of("x", vec![]).shares.is_empty());
    }
}
