//! The running checksums at the ends of pages. With them, the checksum of a sequence covers its cached tokens too, and
//! has the value that it has without the cache.

use batch::{CacheAccess, Segment, fold_rows};
use protocol::checksum::fold;

/// The checksum of all rows up to the end of each page of a pool.
#[derive(Debug, Default)]
pub(crate) struct PageChecksums(Vec<u64>);

impl PageChecksums {
    /// Creates the checksums of an empty pool.
    pub(crate) fn new(pages: usize) -> Self {
        Self(vec![0; pages])
    }

    /// Returns the checksum from the first to the last token of each sequence, and keeps those of the pages that the
    /// step writes. `ends` holds the last segments of the sequences. Steps must be folded in their order.
    pub(crate) fn fold_step(
        &mut self,
        segments: &[Segment],
        ends: &[usize],
        access: &CacheAccess,
        row_checksums: &[u64],
    ) -> Vec<u64> {
        let before = |root: &Segment| {
            let last_page = access.prefix_before(root.rows.start).and_then(|prefix| prefix.pages.last());
            last_page.map_or(0, |&page| self.0[page as usize])
        };
        let folded = fold_rows(segments, before, |path, row| fold(path, row_checksums[row]));

        for write in &access.page_writes {
            self.0[write.slot as usize] = folded[write.last_row];
        }
        ends.iter().map(|&end| folded[segments[end].rows.end - 1]).collect()
    }
}
