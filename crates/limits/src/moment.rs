//! Time as values. The caller reads the clocks.
//!
//! [`Moment`] is calendar time in UTC, for the expiry of keys and for the days and months of budgets. [`Now`] is a
//! reading of both clocks of a gateway.

use std::fmt;
use std::ops::{Add, Range};
use std::str::FromStr;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use jiff::civil::Date;
use jiff::tz::TimeZone;
use jiff::{Timestamp, ToSpan as _};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use crate::budget::BudgetPeriod;

/// A time in whole seconds. Its text is `2027-01-31T12:00:00Z`, or `2027-01-31` for the start of a day.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Moment(u64);

/// A month in UTC. Its text is `2027-01`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Month(Date);

/// The current time, on the monotonic clock and on the calendar.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Now {
    /// Time since the gateway has started. It never goes back, but means nothing to other gateways.
    pub(crate) uptime: Duration,
    pub(crate) date: Moment,
    /// Milliseconds since 1970.
    pub(crate) unix_millis: u64,
}

// === impl Now ===

impl Now {
    /// Creates a time from the monotonic clock and the system clock.
    pub fn new(uptime: Duration, since_1970: Duration) -> Self {
        Self { uptime, date: Moment::new(since_1970.as_secs()), unix_millis: saturating_millis(since_1970) }
    }

    /// Returns the same time for budgets, and for rates at least this one, in milliseconds since 1970.
    pub(crate) fn not_before(self, unix_millis: u64) -> Self {
        Self { unix_millis: self.unix_millis.max(unix_millis), ..self }
    }

    /// Returns the uptime in milliseconds.
    pub(crate) fn uptime_millis(self) -> u64 {
        saturating_millis(self.uptime)
    }

    /// Returns the time after `wait`, in milliseconds since 1970.
    pub(crate) fn unix_millis_after(self, wait: Duration) -> u64 {
        self.unix_millis.saturating_add(saturating_millis(wait))
    }
}

fn saturating_millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

// === impl Moment ===

impl Moment {
    /// Creates the time that is this many seconds after the start of 1970.
    pub const fn new(seconds: u64) -> Self {
        Self(seconds)
    }

    /// Returns the number of seconds since 1970.
    pub fn seconds(self) -> u64 {
        self.0
    }

    /// Returns the duration until `later`, or zero if that has passed.
    pub fn until(self, later: Self) -> Duration {
        Duration::from_secs(later.0.saturating_sub(self.0))
    }

    /// Returns the number of milliseconds since 1970.
    pub(crate) fn unix_millis(self) -> u64 {
        self.0.saturating_mul(1_000)
    }

    /// Returns the midnight before this time.
    pub(crate) fn start_of_today(self) -> Self {
        const SECONDS_PER_DAY: u64 = 24 * 60 * 60;
        Self(self.0 - self.0 % SECONDS_PER_DAY)
    }

    /// Returns the month that contains this time.
    pub fn month(self) -> Month {
        Month(TimeZone::UTC.to_datetime(self.to_timestamp().unwrap_or(Timestamp::MAX)).date().first_of_month())
    }

    /// Returns the day or month that contains this time.
    pub(crate) fn window(self, period: BudgetPeriod) -> Range<Self> {
        // The calendar ends in the year 9999. Beyond it, the period never ends.
        self.checked_window(period).unwrap_or(Self(0)..Self(u64::MAX))
    }

    fn checked_window(self, period: BudgetPeriod) -> Option<Range<Self>> {
        let today = self.to_timestamp()?.to_zoned(TimeZone::UTC).date();
        let (first_day, length) = match period {
            BudgetPeriod::Day => (today, 1.day()),
            BudgetPeriod::Month => (today.first_of_month(), 1.month()),
        };
        let end = first_day.checked_add(length).ok()?;

        Some(Self::start_of_day(first_day)?..Self::start_of_day(end)?)
    }

    fn start_of_day(day: Date) -> Option<Self> {
        Self::from_timestamp(day.to_zoned(TimeZone::UTC).ok()?.timestamp())
    }

    fn from_timestamp(timestamp: Timestamp) -> Option<Self> {
        u64::try_from(timestamp.as_second()).ok().map(Self)
    }

    fn to_timestamp(self) -> Option<Timestamp> {
        Timestamp::from_second(i64::try_from(self.0).ok()?).ok()
    }
}

impl From<SystemTime> for Moment {
    fn from(time: SystemTime) -> Self {
        Self(time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs())
    }
}

impl Add<Duration> for Moment {
    type Output = Self;

    fn add(self, duration: Duration) -> Self {
        Self(self.0.saturating_add(duration.as_secs()))
    }
}

impl fmt::Display for Moment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.to_timestamp() {
            Some(timestamp) => timestamp.fmt(f),
            None => f.write_str("never"),
        }
    }
}

impl FromStr for Moment {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let moment = match text.parse::<Timestamp>() {
            Ok(timestamp) => Self::from_timestamp(timestamp),
            // A date alone is accepted, but a time has to name its zone.
            Err(_) if text.len() == "2027-01-31".len() => text.parse().ok().and_then(Self::start_of_day),
            Err(_) => None,
        };
        moment.ok_or_else(|| format!("{text:?} is not a time such as \"2027-01-31T12:00:00Z\" or \"2027-01-31\""))
    }
}

impl Serialize for Moment {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Moment {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(de::Error::custom)
    }
}

// === impl Month ===

impl Month {
    /// Returns the month that is this many months earlier.
    #[must_use]
    pub fn earlier_by(self, months: u8) -> Self {
        Self(self.0.saturating_sub(i32::from(months).months()))
    }
}

impl fmt::Display for Month {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:04}-{:02}", self.0.year(), self.0.month())
    }
}

impl FromStr for Month {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match format!("{text}-01").parse() {
            Ok(first_day) if text.len() == "2027-01".len() => Ok(Self(first_day)),
            _ => Err(format!("{text:?} is not a month such as \"2027-01\"")),
        }
    }
}
