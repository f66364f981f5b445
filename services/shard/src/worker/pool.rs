//! The pools of a worker's ranks: planned after the load, and resized between epochs when the ledger asks for it.

use model::PoolSize;

use super::options::WorkerOptions;
use crate::pool::{MemoryDemand, PoolAccount, PoolSizer, PrefixCacheSize};
use crate::{Error, Ranks};

/// The pools of a worker's ranks, with their account in the ledger of the process.
pub(super) struct WorkerPool {
    pub(super) account: PoolAccount,
    /// The size of each pool.
    pub(super) size: PoolSize,
    sizer: PoolSizer,
}

// === impl WorkerPool ===

impl WorkerPool {
    /// Opens the account, before the ranks are loaded. It reads the headers of the weights, and may block.
    pub(super) fn open(options: &WorkerOptions, configured_replica: String) -> Result<Self, Error> {
        let ranks = &options.ranks;
        ranks.config.check_world_size(ranks.world_size).map_err(model::Error::from)?;
        let sizer = ranks.pool_sizer();

        // the load explains files that cannot be read, and ranks without a demand get no pool
        let demands = MemoryDemand::of_ranks(ranks).unwrap_or_default();
        let account = options.prefix_cache.open_account(configured_replica, demands, sizer);
        Ok(Self { account, size: PoolSize::NONE, sizer })
    }

    /// Gives the ranks the pool that the ledger plans now. No step may be in flight.
    pub(super) async fn replan(&mut self, ranks: &Ranks, options: &WorkerOptions) -> Result<(), Error> {
        self.size = self.account.reserve();
        match ranks.resize_pools(self.size).await {
            Ok(()) => self.account.confirm(),
            Err(Error::Model(error)) => {
                tracing::warn!(replica = options.replica, %error, "cannot allocate the prefix cache, going on without");
                self.size = PoolSize::NONE;
                ranks.resize_pools(self.size).await?;
                self.account.renounce();
            }
            Err(error) => return Err(error),
        }

        self.log(options);
        Ok(())
    }

    fn log(&self, options: &WorkerOptions) {
        let replica = &options.replica;
        let setting = options.prefix_cache.size;
        if self.sizer.wanted(setting) == PoolSize::NONE {
            return;
        }

        let tokens = self.size.tokens();
        let gigabytes = self.sizer.bytes(self.size) as f64 / 1e9;
        let longest = options.max_tokens(self.size);
        let plan = format!(
            "the prefix cache holds {tokens} tokens in {gigabytes:.2} GB on each rank; a conversation may have {longest}"
        );

        match setting {
            PrefixCacheSize::Bytes(_) if self.size != self.sizer.wanted(setting) => {
                tracing::warn!(replica, "{plan}: that is less than prefix_cache, until there is room again");
            }
            _ => tracing::info!(replica, "{plan}"),
        }
    }
}
