//! A gateway's copy of the stored totals, its usage that they lack, and the writes that add it. It has no I/O.
//!
//! - `tenants/usage/<month>/<hash>` holds the total of one tenant, key and model.
//! - `tenants/usage/receipts/<gateway>` holds the number of the last batch that a gateway has added.
//!
//! A batch and its receipt are one transaction, which expects the revisions of the copy. A gateway repeats it until its
//! copy shows the receipt. So a batch counts once, whichever responses get lost.

use std::collections::BTreeMap;
use std::mem;
use std::time::Duration;

use discovery::{Change, Error, Event, Incarnation, Key, MAX_KEYS, Member};
use limits::{Moment, Month};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use crate::tenants::names::OTHER_TENANTS;
use crate::tenants::usage::UsageCounts;

/// The state of the ledger at one gateway.
pub(super) struct UsageBook {
    writer: Incarnation,
    stored: BTreeMap<Key, Member>,
    is_loaded: bool,

    /// Usage since the last flush began.
    recent: Totals,
    /// Usage that waits for its batch.
    queued: Totals,
    /// Usage that may have been written. It does not change until its receipt arrives.
    batch: Totals,
    batch_number: u64,
}

/// The owner of a total.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
pub(crate) struct Consumer {
    pub(crate) tenant: String,
    pub(crate) key: Option<String>,
    pub(crate) model: String,
}

type Totals = BTreeMap<(Month, Consumer), UsageCounts>;

#[derive(Deserialize, Serialize)]
struct StoredTotal {
    consumer: Consumer,
    counts: UsageCounts,
}

#[derive(Deserialize, Serialize)]
struct Receipt {
    batch: u64,
    time: Moment,
}

pub(super) const FOLDER: &str = "tenants/usage";
const RECEIPTS: &str = "receipts";

/// Number of months that are kept before the current one.
pub(super) const KEPT_MONTHS: u8 = 13;
/// Maximum number of totals in a month, and of those that are not written yet. Further ones are merged by model.
pub(super) const MAX_TOTALS: usize = 4096;
/// Time for which a gateway that is cut off can find out if its last batch was added.
const RECEIPT_LIFETIME: Duration = Duration::from_hours(7 * 24);

// === impl UsageBook ===

impl UsageBook {
    pub(super) fn new(writer: Incarnation) -> Self {
        Self {
            writer,
            stored: BTreeMap::new(),
            is_loaded: false,
            recent: Totals::new(),
            queued: Totals::new(),
            batch: Totals::new(),
            batch_number: 0,
        }
    }

    pub(super) fn record(&mut self, month: Month, consumer: Consumer, counts: UsageCounts) {
        add_bounded(&mut self.recent, month, consumer, counts);
    }

    /// Returns the totals of a month, with this gateway's usage that is not stored yet; None before the first event.
    pub(super) fn totals(&self, month: Month) -> Option<BTreeMap<Consumer, UsageCounts>> {
        let stored = self.members_of(month).filter_map(parse_total);
        let mut totals: BTreeMap<_, _> = stored.map(|total| (total.consumer, total.counts)).collect();
        for ((used_in, consumer), counts) in self.recent.iter().chain(&self.queued).chain(&self.batch) {
            if *used_in == month {
                *totals.entry(consumer.clone()).or_default() += *counts;
            }
        }
        self.is_loaded.then_some(totals)
    }

    /// Applies an event of the registry.
    pub(super) fn apply(&mut self, event: Event) {
        event.apply_to(&mut self.stored);
        self.is_loaded |= matches!(event, Event::Reset(_));

        if let Ok(key) = self.receipt_key()
            && let Some(receipt) = self.stored.get(&key).and_then(parse_receipt)
            && receipt.batch == self.batch_number
        {
            self.batch.clear();
        }
    }

    /// Queues the usage so far. Later usage waits for the next flush, so that this one ends under any load.
    pub(super) fn begin_flush(&mut self) {
        for ((month, consumer), counts) in mem::take(&mut self.recent) {
            add_bounded(&mut self.queued, month, consumer, counts);
        }
    }

    /// Returns the transaction that adds the open batch or the next one; None if the flush is complete.
    pub(super) fn next_write(&mut self, now: Moment) -> Result<Option<Vec<Change>>, Error> {
        if self.batch.is_empty() {
            if self.queued.is_empty() {
                return Ok(None);
            }
            self.batch = std::iter::from_fn(|| self.queued.pop_first()).take(MAX_KEYS - 1).collect();
            self.batch_number += 1;
        }

        // The receipt comes first, so that no report has a batch both as stored and as open.
        let mut changes = vec![self.change(self.receipt_key()?, &Receipt { batch: self.batch_number, time: now })?];
        for (key, total) in self.totals_with_batch()? {
            changes.push(self.change(key, &total)?);
        }
        Ok(Some(changes))
    }

    /// Returns a transaction that removes old totals and receipts. It is empty if there are none.
    pub(super) fn removals(&self, now: Moment) -> Vec<Change> {
        let first_month = now.month().earlier_by(KEPT_MONTHS);
        let expired = self.stored.values().filter(|member| match subfolder(member) {
            RECEIPTS => parse_receipt(member).is_some_and(|receipt| receipt.time + RECEIPT_LIFETIME < now),
            month => month.parse::<Month>().is_ok_and(|month| month < first_month),
        });
        expired
            .take(MAX_KEYS)
            .map(|member| Change { key: member.key.clone(), expected_revision: member.revision, value: None })
            .collect()
    }

    /// Returns the stored totals that the batch changes, with their new counts.
    fn totals_with_batch(&self) -> Result<BTreeMap<Key, StoredTotal>, Error> {
        let mut sizes = BTreeMap::new();
        let mut totals = BTreeMap::new();
        for ((month, consumer), counts) in &self.batch {
            let mut consumer = consumer.clone();
            if !self.stored.contains_key(&consumer.registry_key(*month)?) {
                let size = sizes.entry(month).or_insert_with(|| self.members_of(*month).count());
                *size += 1;
                if *size > MAX_TOTALS {
                    consumer = consumer.into_other();
                }
            }

            let key = consumer.registry_key(*month)?;
            let stored = self.stored.get(&key).and_then(parse_total).map(|total| total.counts);
            totals.entry(key).or_insert(StoredTotal { consumer, counts: stored.unwrap_or_default() }).counts += *counts;
        }
        Ok(totals)
    }

    fn change(&self, key: Key, value: &impl Serialize) -> Result<Change, Error> {
        let value = serde_json::to_vec(value).map_err(|error| Error::Refused(error.to_string()))?;
        let expected_revision = self.stored.get(&key).map_or(0, |member| member.revision);
        Ok(Change { key, expected_revision, value: Some(value) })
    }

    fn members_of(&self, month: Month) -> impl Iterator<Item = &Member> {
        let prefix = format!("{FOLDER}/{month}/");
        self.stored.values().filter(move |member| member.key.as_str().starts_with(&prefix))
    }

    fn receipt_key(&self) -> Result<Key, Error> {
        Ok(Key::new(format!("{FOLDER}/{RECEIPTS}/{}", self.writer))?)
    }
}

fn add_bounded(totals: &mut Totals, month: Month, consumer: Consumer, counts: UsageCounts) {
    let has_room = totals.len() < MAX_TOTALS || totals.contains_key(&(month, consumer.clone()));
    let consumer = if has_room { consumer } else { consumer.into_other() };
    *totals.entry((month, consumer)).or_default() += counts;
}

fn subfolder(member: &Member) -> &str {
    member.key.segments().nth(2).unwrap_or_default()
}

fn parse_receipt(member: &Member) -> Option<Receipt> {
    serde_json::from_slice(&member.value).ok()
}

fn parse_total(member: &Member) -> Option<StoredTotal> {
    let total = serde_json::from_slice(&member.value);
    total.inspect_err(|error| tracing::error!(place = %member.key, %error, "invalid usage in the registry")).ok()
}

// === impl Consumer ===

impl Consumer {
    fn into_other(self) -> Self {
        Self { tenant: OTHER_TENANTS.to_owned(), key: None, model: self.model }
    }

    /// Returns the entry of its total. The names are hashed, because they can be longer than a key of the registry.
    fn registry_key(&self, month: Month) -> Result<Key, Error> {
        let names = format!("{}\n{}\n{}", self.tenant, self.key.as_deref().unwrap_or_default(), self.model);
        let hash = Sha256::digest(names).iter().take(16).fold(0, |hash, byte| hash << 8 | u128::from(*byte));
        Ok(Key::new(format!("{FOLDER}/{month}/{hash:032x}"))?)
    }
}
