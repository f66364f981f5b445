//! Confidence intervals of 95 %. They keep a width when all rows agree, which those of a bootstrap do not.

/// The quantile of the normal distribution for 95 %.
const Z_95: f64 = 1.96;

/// Returns Wilson's interval for a share of independent samples. It is also safe for a mean of values from 0 to 1,
/// which vary no more than zeros and ones do.
pub fn wilson_interval(share: f64, samples: f64) -> [f64; 2] {
    let z_squared = Z_95 * Z_95;
    let center = share + z_squared / (2.0 * samples);
    let variance = (share * (1.0 - share)).max(0.0) / samples;
    let half_width = Z_95 * (variance + z_squared / (4.0 * samples * samples)).sqrt();

    [center - half_width, center + half_width].map(|bound| (bound / (1.0 + z_squared / samples)).clamp(0.0, 1.0))
}

/// Returns the interval of Bonett and Price for the mean of paired differences from -1 to 1. It adds one sample that
/// favours each side.
pub(crate) fn paired_interval(mean: f64, mean_square: f64, samples: f64) -> [f64; 2] {
    let padded_samples = samples + 2.0;
    let center = mean * samples / padded_samples;
    let padded_square = (mean_square.max(mean * mean) * samples + 2.0) / padded_samples;
    let half_width = Z_95 * ((padded_square - center * center) / padded_samples).sqrt();

    [center - half_width, center + half_width].map(|bound| bound.clamp(-1.0, 1.0))
}
