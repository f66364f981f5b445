//! Calendar time in UTC: the expiry of keys, and the days and months of budgets.

use std::fmt;
use std::ops::Range;
use std::str::FromStr;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use jiff::civil::Date;
use jiff::tz::TimeZone;
use jiff::{Timestamp, ToSpan as _};

/// A time in whole seconds. Its text is `2027-01-31T12:00:00Z`, or `2027-01-31` for the start of a day.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Moment(u64);

/// The period after which a budget starts again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Every {
    /// Starts at midnight.
    Day,
    /// Starts at midnight before the first day of a month.
    Month,
}

// === impl Moment ===

impl Moment {
    /// Creates the time that is this many seconds after the start of 1970.
    pub const fn new(seconds: u64) -> Self {
        Self(seconds)
    }

    /// Returns the current time of the system clock.
    pub fn now() -> Self {
        Self(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs())
    }

    /// Returns the number of seconds since 1970.
    pub fn seconds(self) -> u64 {
        self.0
    }

    /// Returns the duration until `later`, or zero if that has passed.
    pub fn until(self, later: Self) -> Duration {
        Duration::from_secs(later.0.saturating_sub(self.0))
    }

    /// Returns the milliseconds since the start of 1970.
    pub(crate) fn millis(self) -> u64 {
        self.0.saturating_mul(1_000)
    }

    /// Returns the day or month that contains this time.
    pub(crate) fn window(self, every: Every) -> Range<Self> {
        let window = || {
            let day = self.timestamp()?.to_zoned(TimeZone::UTC).date();
            let (first, next) = match every {
                Every::Day => (day, day.checked_add(1.day()).ok()?),
                Every::Month => (day.first_of_month(), day.first_of_month().checked_add(1.month()).ok()?),
            };
            Some(Self::midnight(first)?..Self::midnight(next)?)
        };
        // the clock is thousands of years ahead: the period never ends
        window().unwrap_or(Self(0)..Self(u64::MAX))
    }

    fn timestamp(self) -> Option<Timestamp> {
        Timestamp::from_second(i64::try_from(self.0).ok()?).ok()
    }

    fn midnight(day: Date) -> Option<Self> {
        Self::of(day.to_zoned(TimeZone::UTC).ok()?.timestamp())
    }

    fn of(timestamp: Timestamp) -> Option<Self> {
        u64::try_from(timestamp.as_second()).ok().map(Self)
    }
}

impl std::ops::Add<Duration> for Moment {
    type Output = Self;

    fn add(self, later: Duration) -> Self {
        Self(self.0.saturating_add(later.as_secs()))
    }
}

impl fmt::Display for Moment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.timestamp() {
            Some(timestamp) => timestamp.fmt(f),
            None => f.write_str("never"),
        }
    }
}

impl FromStr for Moment {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let moment = match text.parse::<Timestamp>() {
            Ok(timestamp) => Self::of(timestamp),
            // a date alone is accepted, but a time has to name its zone
            Err(_) if text.len() == "2027-01-31".len() => text.parse().ok().and_then(Self::midnight),
            Err(_) => None,
        };
        moment.ok_or_else(|| format!("{text:?} is not a time such as \"2027-01-31T12:00:00Z\" or \"2027-01-31\""))
    }
}

as_text!(Moment);
