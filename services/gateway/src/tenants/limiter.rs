//! Measures the usage of a key, and checks its limits. Has no I/O and no clock.
//!
//! The exact cost of a request is known before it is computed, and is reserved. When the request ends, only what has a
//! score counts as used. Within a minute, usage refills evenly to the limit per minute, so an idle key can use that
//! much at once. Nothing is rounded.

use std::fmt;
use std::num::NonZeroU64;
use std::ops::Range;
use std::str::FromStr;
use std::time::Duration;

use dispatch::Time;

use super::moment::{Every, Moment};

/// The limits of a key; `None` is unlimited.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct KeyLimits {
    /// Conversations per minute.
    pub(crate) conversations: Option<u64>,
    /// Tokens per minute.
    pub(crate) tokens: Option<u64>,
    /// Tokens of open requests.
    pub(crate) in_flight: Option<u64>,
    /// Tokens per day or month.
    pub(crate) budget: Option<(u64, Every)>,
}

/// Tokens per day or month, written as `5000000/day`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Budget {
    /// Number of tokens.
    pub tokens: NonZeroU64,
    /// Period after which the budget starts again.
    pub every: Every,
}

/// The cost of a request. Tokens that conversations share count for each of them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Cost {
    pub(crate) conversations: u64,
    pub(crate) tokens: u64,
}

/// The current time, on the monotonic clock and on the calendar.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Now {
    pub(crate) time: Time,
    pub(crate) date: Moment,
    /// Milliseconds since 1970.
    pub(crate) millis: u64,
}

/// A limit of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Limit {
    Conversations,
    Tokens,
    InFlight,
    Budget,
}

/// The state of a limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Standing {
    pub(crate) of: Limit,
    pub(crate) remaining: u64,
    /// Time until the limit is fully available, if nothing more is used.
    pub(crate) reset: Duration,
}

/// The usage of a key.
#[derive(Debug, Clone)]
pub(crate) struct Meter {
    /// Cost of all open requests.
    reserved: Cost,
    conversations: Bucket,
    tokens: Bucket,
    /// Day or month of the budget.
    window: Range<Moment>,
    every: Every,
    /// Tokens of the budget that were used.
    spent: u64,
    /// Average duration of recent requests.
    lasts: Duration,
    /// True if the rates do not refill here.
    is_still: bool,
}

/// Unused conversations and tokens of the rates, in units of 1/[`MINUTE`].
pub(crate) type Credit = [u128; 2];

/// The limit that keeps a request from being admitted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Short {
    pub(crate) limit: Limit,
    /// Time until there is room, if no other request comes.
    pub(crate) wait: Duration,
    /// True if time alone makes room, false if open requests have to end first.
    pub(crate) comes: bool,
}

/// Usage of a rate that has not refilled yet, in units of 1/[`MINUTE`].
#[derive(Debug, Clone, Copy)]
struct Bucket {
    used: u128,
    at: Time,
}

/// A minute in nanoseconds.
pub(crate) const MINUTE: u128 = 60_000_000_000;
/// Minimum wait if open requests have to end, or a budget has to start again.
const SOON: Duration = Duration::from_secs(1);

// === impl Now ===

impl Now {
    /// Creates a time from both clocks.
    pub(crate) fn new(time: Time, since_1970: Duration) -> Self {
        let millis = u64::try_from(since_1970.as_millis()).unwrap_or(u64::MAX);
        Self { time, date: Moment::new(since_1970.as_secs()), millis }
    }
}

// === impl KeyLimits ===

impl KeyLimits {
    /// Returns the limit that a request exceeds by itself, so that it can never be admitted.
    pub(crate) fn exceeded_by(&self, cost: Cost) -> Option<(Limit, u64)> {
        let found = [
            (Limit::Conversations, self.conversations, cost.conversations),
            (Limit::Tokens, self.tokens, cost.tokens),
            (Limit::InFlight, self.in_flight, cost.tokens),
            (Limit::Budget, self.budget.map(|(tokens, _)| tokens), cost.tokens),
        ];
        found.into_iter().find_map(|(name, most, cost)| Some((name, most.filter(|most| cost > *most)?)))
    }
}

// === impl Meter ===

impl Meter {
    /// Creates the meter of an unused key.
    pub(crate) fn new(now: Now) -> Self {
        let bucket = Bucket { used: 0, at: now.time };
        let (reserved, window) = (Cost::default(), now.date..now.date);
        Self {
            reserved,
            conversations: bucket,
            tokens: bucket,
            window,
            every: Every::Day,
            spent: 0,
            lasts: SOON,
            is_still: false,
        }
    }

    /// Reserves the cost of a request, or nothing of it. `kept` is the credit to leave for others.
    pub(crate) fn reserve(&mut self, limits: &KeyLimits, cost: Cost, kept: Credit, now: Now) -> Result<(), Short> {
        self.check(limits, cost, kept, now)?;
        self.force(cost);
        Ok(())
    }

    /// Checks that a request can be admitted now. The error is the limit with the longest wait.
    pub(crate) fn check(&mut self, limits: &KeyLimits, cost: Cost, kept: Credit, now: Now) -> Result<(), Short> {
        self.pass(limits, now);
        let conversations = self.reserved.conversations.saturating_add(cost.conversations);
        let tokens = self.reserved.tokens.saturating_add(cost.tokens);
        let (in_flight, budget) = (limits.in_flight, limits.budget.map(|(tokens, _)| tokens));
        let over = |limit: Option<u64>, held: u64| limit.is_some_and(|limit| held > limit);
        let found = [
            self.conversations
                .short(limits.conversations, conversations, kept[0], self.lasts)
                .map(|it| (Limit::Conversations, it)),
            self.tokens.short(limits.tokens, tokens, kept[1], self.lasts).map(|it| (Limit::Tokens, it)),
            over(in_flight, tokens).then_some((Limit::InFlight, (self.lasts, false))),
            over(budget, self.spent.saturating_add(tokens)).then(|| (Limit::Budget, (self.left(now), true))),
        ];
        let longest = found.into_iter().flatten().max_by_key(|(_, (wait, _))| *wait);
        longest.map_or(Ok(()), |(limit, (wait, comes))| Err(Short { limit, wait, comes }))
    }

    /// Returns the credit that is neither used nor reserved; any amount for a rate without a limit.
    pub(crate) fn free(&self, limits: &KeyLimits) -> Credit {
        [
            self.conversations.free(limits.conversations, self.reserved.conversations),
            self.tokens.free(limits.tokens, self.reserved.tokens),
        ]
    }

    /// Ends a request that had reserved `cost`. Only `scored` counts as used.
    pub(crate) fn settle(&mut self, limits: &KeyLimits, cost: Cost, scored: Cost, now: Now) {
        self.pass(limits, now);
        self.reserved.conversations = self.reserved.conversations.saturating_sub(cost.conversations);
        self.reserved.tokens = self.reserved.tokens.saturating_sub(cost.tokens);
        self.conversations.used += u128::from(scored.conversations) * MINUTE;
        self.tokens.used += u128::from(scored.tokens) * MINUTE;
        self.spent = self.spent.saturating_add(scored.tokens);
    }

    /// Returns the state of the limits: conversations per minute, tokens per minute, and budget.
    pub(crate) fn standing(&mut self, limits: &KeyLimits, now: Now) -> [Option<Standing>; 3] {
        self.pass(limits, now);
        let Cost { conversations, tokens } = self.reserved;
        let budget = limits.budget.map(|(limit, _)| {
            let remaining = limit.saturating_sub(self.spent).saturating_sub(tokens);
            Standing { of: Limit::Budget, remaining, reset: self.left(now) }
        });
        [
            limits.conversations.map(|limit| self.conversations.standing(Limit::Conversations, limit, conversations)),
            limits.tokens.map(|limit| self.tokens.standing(Limit::Tokens, limit, tokens)),
            budget,
        ]
    }

    /// Returns the tokens of the budget that were spent, or are reserved by open requests.
    pub(crate) fn spent(&self) -> u64 {
        self.spent.saturating_add(self.reserved.tokens)
    }

    /// Returns the cost of all open requests.
    pub(crate) fn reserved(&self) -> Cost {
        self.reserved
    }

    /// Reserves the cost of a request without checking the limits.
    pub(crate) fn force(&mut self, cost: Cost) {
        self.reserved.conversations = self.reserved.conversations.saturating_add(cost.conversations);
        self.reserved.tokens = self.reserved.tokens.saturating_add(cost.tokens);
    }

    /// Stops or resumes the refill of the rates.
    pub(crate) fn set_still(&mut self, limits: &KeyLimits, is_still: bool, now: Now) {
        self.pass(limits, now);
        self.is_still = is_still;
    }

    pub(crate) fn is_still(&self) -> bool {
        self.is_still
    }

    /// Returns the average duration of recent requests.
    pub(crate) fn lasts(&self) -> Duration {
        self.lasts
    }

    /// Records the duration of a request.
    pub(crate) fn lasted(&mut self, time: Duration) {
        self.lasts = ((self.lasts + time) / 2).max(SOON);
    }

    /// Changes the rates. Of the difference, `credit` is unused, and the rest counts as used.
    pub(crate) fn resize(&mut self, before: &KeyLimits, after: &KeyLimits, credit: Credit, now: Now) {
        self.pass(before, now);
        self.conversations.resize(before.conversations, after.conversations, credit[0]);
        self.tokens.resize(before.tokens, after.tokens, credit[1]);
    }

    /// Refills the rates up to `now`, and starts a new budget if its day or month is over.
    pub(crate) fn pass(&mut self, limits: &KeyLimits, now: Now) {
        let rate = |limit: Option<u64>| limit.map(|limit| if self.is_still { 0 } else { limit });
        self.conversations.pass(rate(limits.conversations), now.time);
        self.tokens.pass(rate(limits.tokens), now.time);
        let every = limits.budget.map_or(self.every, |(_, every)| every);
        // a clock that is set back starts no new budget
        let is_over = now.date >= self.window.end;
        if is_over || every != self.every {
            (self.window, self.every) = (now.date.window(every), every);
            self.spent = if is_over { 0 } else { self.spent };
        }
    }

    /// Returns the time until the budget starts again.
    fn left(&self, now: Now) -> Duration {
        now.date.until(self.window.end).max(SOON)
    }
}

// === impl Bucket ===

impl Bucket {
    fn pass(&mut self, limit: Option<u64>, now: Time) {
        let back = now.since(self.at).as_nanos().saturating_mul(limit.unwrap_or(u64::MAX).into());
        self.used = self.used.saturating_sub(back);
        self.at = self.at.max(now);
    }

    fn resize(&mut self, before: Option<u64>, after: Option<u64>, credit: u128) {
        let (before, after) = (u128::from(before.unwrap_or_default()), u128::from(after.unwrap_or_default()));
        let (more, less) = (after.saturating_sub(before) * MINUTE, before.saturating_sub(after) * MINUTE);
        self.used = match after >= before {
            true => (self.used + more).saturating_sub(credit),
            false => (self.used + credit).saturating_sub(less),
        };
    }

    /// Returns the time until `reserved` fits beside what is kept for others, and true if time alone is enough. Returns
    /// `None` if it fits now.
    fn short(&self, limit: Option<u64>, reserved: u64, kept: u128, lasts: Duration) -> Option<(Duration, bool)> {
        let limit = limit?;
        let held = (self.used + u128::from(reserved) * MINUTE).saturating_add(kept);
        let over = held.saturating_sub(u128::from(limit) * MINUTE);
        let back = |over: u128| nanos(over.div_ceil(limit.max(1).into()));
        match over {
            0 => None,
            _ if over <= self.used => Some((back(over), true)),
            // open requests have to end first, and what they use refills after that
            _ => Some((back(over).max(lasts + back(over - self.used)), false)),
        }
    }

    fn free(&self, limit: Option<u64>, reserved: u64) -> u128 {
        let all = limit.map_or(u128::MAX, |limit| u128::from(limit) * MINUTE);
        all.saturating_sub(self.used).saturating_sub(u128::from(reserved) * MINUTE)
    }

    fn standing(&self, of: Limit, limit: u64, reserved: u64) -> Standing {
        let used = u64::try_from(self.used.div_ceil(MINUTE)).unwrap_or(u64::MAX);
        let reset = nanos(self.used.div_ceil(limit.max(1).into()));
        Standing { of, remaining: limit.saturating_sub(used).saturating_sub(reserved), reset }
    }
}

/// Returns a duration of this many nanoseconds, or the longest one.
pub(super) fn nanos(count: u128) -> Duration {
    Duration::from_nanos(u64::try_from(count).unwrap_or(u64::MAX))
}

// === impl Limit ===

impl Limit {
    /// Returns the label in metrics.
    pub(crate) fn word(self) -> &'static str {
        match self {
            Self::Conversations => "conversations",
            Self::Tokens => "tokens",
            Self::InFlight => "in_flight",
            Self::Budget => "budget",
        }
    }

    /// Returns the value of this limit; 0 if there is none.
    pub(crate) fn of(self, limits: &KeyLimits) -> u64 {
        let limit = match self {
            Self::Conversations => limits.conversations,
            Self::Tokens => limits.tokens,
            Self::InFlight => limits.in_flight,
            Self::Budget => limits.budget.map(|(tokens, _)| tokens),
        };
        limit.unwrap_or_default()
    }

    /// Formats a value of this limit for people.
    pub(crate) fn amount(self, limit: u64, every: Every) -> String {
        match (self, every) {
            (Self::Conversations, _) => format!("{limit} conversations a minute"),
            (Self::Tokens, _) => format!("{limit} tokens a minute"),
            (Self::InFlight, _) => format!("{limit} tokens at a time"),
            (Self::Budget, Every::Day) => format!("{limit} tokens a day"),
            (Self::Budget, Every::Month) => format!("{limit} tokens a month"),
        }
    }
}

// === impl Budget ===

impl fmt::Display for Budget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let every = match self.every {
            Every::Day => "day",
            Every::Month => "month",
        };
        write!(f, "{}/{every}", self.tokens)
    }
}

impl FromStr for Budget {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let budget = || {
            let (tokens, every) = text.split_once('/')?;
            let every = match every {
                "day" => Every::Day,
                "month" => Every::Month,
                _ => return None,
            };
            Some(Self { tokens: tokens.replace('_', "").parse().ok()?, every })
        };
        budget().ok_or_else(|| format!("{text:?} is not a budget such as \"5000000/day\" or \"5000000/month\""))
    }
}

as_text!(Budget);

#[cfg(test)]
mod tests;
