//! Tests that usage counts once in any order of events, and that the stored totals are bounded.

use std::collections::BTreeMap;

use discovery::{Change, Event, Member};
use limits::Moment;
use proptest::prelude::*;

use super::book::MAX_TOTALS;
use super::*;

/// A registry without tasks.
#[derive(Default)]
struct Store {
    members: BTreeMap<Key, Member>,
    revision: u64,
}

const NOW: Moment = Moment::new(1_800_000_000);
const ONE_TOKEN: UsageCounts = UsageCounts { scores: 1, tokens: 1, computed_tokens: 0, reused_tokens: 0, failed: 0 };

impl Store {
    fn commit(&mut self, changes: Vec<Change>) {
        let revision = |key| self.members.get(key).map_or(0, |member: &Member| member.revision);
        if changes.iter().any(|change| revision(&change.key) != change.expected_revision) {
            return;
        }

        self.revision += 1;
        for Change { key, value, .. } in changes {
            self.members.remove(&key);
            if let Some(value) = value {
                let member = Member { key: key.clone(), value, holder: Incarnation::new(0), revision: self.revision };
                self.members.insert(key, member);
            }
        }
    }

    fn show_to(&self, book: &mut UsageBook) {
        book.apply(Event::Reset(self.members.values().cloned().collect()));
    }

    fn flush(&mut self, book: &mut UsageBook) {
        book.begin_flush();
        while let Some(changes) = book.next_write(NOW).unwrap() {
            self.commit(changes);
            self.show_to(book);
        }
    }

    fn tokens(&self, month: Month) -> u64 {
        let mut reader = UsageBook::new(Incarnation::random());
        self.show_to(&mut reader);
        reader.totals(month).unwrap().values().map(|counts| counts.tokens).sum()
    }
}

fn consumer(number: usize) -> Consumer {
    Consumer { tenant: "lab".to_owned(), key: Some(number.to_string()), model: "a/b".to_owned() }
}

proptest! {
    #[test]
    fn usage_counts_once_with_stale_copies_and_lost_or_late_writes(
        events in prop::collection::vec((0..5_u8, 0..3_usize), 1..120),
    ) {
        let mut store = Store::default();
        let mut books = [1, 2, 3].map(|number| UsageBook::new(Incarnation::new(number)));
        let mut in_transit = Vec::new();
        let mut recorded = 0;
        for (event, gateway) in events {
            let book = &mut books[gateway];
            match event {
                0 => {
                    book.record(NOW.month(), consumer(recorded % 2), ONE_TOKEN);
                    recorded += 1;
                }
                1 => {
                    book.begin_flush();
                    in_transit.extend(book.next_write(NOW).unwrap());
                }
                2 => store.commit(in_transit.pop().unwrap_or_default()),
                3 => drop(in_transit.pop()),
                _ => store.show_to(book),
            }
        }

        books.iter_mut().for_each(|book| store.flush(book));
        in_transit.into_iter().for_each(|changes| store.commit(changes));
        prop_assert_eq!(store.tokens(NOW.month()), recorded as u64);
    }
}

#[test]
fn totals_beyond_the_maximum_are_merged() {
    let mut store = Store::default();
    let mut book = UsageBook::new(Incarnation::random());
    for numbers in [0..100, 100..MAX_TOTALS + 200] {
        numbers.for_each(|number| book.record(NOW.month(), consumer(number), ONE_TOKEN));
        store.flush(&mut book);
    }

    assert_eq!(book.totals(NOW.month()).unwrap().len(), MAX_TOTALS + 1);
    assert_eq!(store.tokens(NOW.month()), MAX_TOTALS as u64 + 200);
}

#[test]
fn old_months_and_receipts_are_removed() {
    let mut store = Store::default();
    let mut book = UsageBook::new(Incarnation::random());
    let months = ["2027-01", "2025-12", "2025-11"].map(|month| month.parse().unwrap());
    months.iter().for_each(|month| book.record(*month, consumer(0), ONE_TOKEN));
    store.flush(&mut book);
    assert_eq!(book.removals(NOW).len(), 1);

    store.commit(book.removals("2027-01-31".parse().unwrap()));
    assert_eq!(months.map(|month| store.tokens(month)), [1, 1, 0]);
    assert_eq!(store.members.len(), 2);
}

#[tokio::test(start_paused = true)]
async fn usage_outlasts_an_outage_and_reaches_other_gateways_within_a_minute() {
    let memory = discovery::Memory::new();
    let connection = memory.new_connection();
    let ledgers = [connection.registry(), memory.registry()].map(|registry| Arc::new(UsageLedger::new(registry)));
    for ledger in &ledgers {
        tokio::spawn(Arc::clone(ledger).run(CancellationToken::new()));
    }
    sleep(Duration::from_secs(1)).await;

    for (is_reachable, expected) in [(true, [1, 1]), (false, [2, 1]), (false, [3, 1]), (true, [4, 4])] {
        connection.set_reachable(is_reachable);
        ledgers[0].record(consumer(0), ONE_TOKEN);
        sleep(Duration::from_secs(59)).await;
        assert_eq!(ledgers.each_ref().map(|ledger| ledger.totals(current_time().month()).unwrap()[0].tokens), expected);
    }
}
