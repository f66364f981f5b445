//! Contests: a process waits for a key that a living process holds, which is a mistake in their settings. It says so in
//! an entry below that key, `<key>/contenders/<incarnation>`.

use tokio::time::sleep;

use crate::retry::Retry;
use crate::{Claim, Error, Incarnation, Key, Member, Registry};

const CONTENDERS: &str = "contenders";
/// Number of leases after which the claim of a dead process has certainly ended.
const MAX_DEAD_LEASES: f64 = 1.25;

impl Registry {
    /// Returns the entry of one of the keys if another incarnation holds it for longer than a dead one could. That takes
    /// more than a lease. The keys must be in one folder.
    ///
    /// # Errors
    /// [`Error::Refused`] or [`Error::Unavailable`].
    pub async fn find_living_rival(&self, keys: &[Key], incarnation: Incarnation) -> Result<Option<Member>, Error> {
        let Some(folder) = keys.first().map(Key::folder) else { return Ok(None) };
        let is_rival = |member: &Member| member.holder != incarnation && keys.contains(&member.key);
        let Some(rival) = self.list(&folder).await?.into_iter().find(is_rival) else { return Ok(None) };

        // The registry may grant longer leases than the settings ask for. This one ends by itself.
        let lease = Retry::new(&*self.store).call(|| self.store.grant()).await?;
        sleep(lease.ttl.mul_f64(MAX_DEAD_LEASES)).await;

        let members = self.list(&folder).await?;
        Ok(members.into_iter().find(|member| member.key == rival.key && member.holder == rival.holder))
    }

    /// Registers a contender for a key, until the returned claim is dropped.
    ///
    /// # Errors
    /// Those of [`claim`](Registry::claim).
    pub async fn contest(&self, key: &Key, incarnation: Incarnation, value: &[u8]) -> Result<Claim, Error> {
        let entry = key.join(format_args!("{CONTENDERS}/{:032x}", incarnation.number()))?;
        self.claim(&[entry], incarnation, value).await
    }
}

/// Returns the key that the entry of a contender is about; None for other entries.
pub fn contested_key(entry: &Key) -> Option<Key> {
    let (folder, _) = entry.as_str().rsplit_once('/')?;
    Key::new(folder.strip_suffix(CONTENDERS)?.strip_suffix('/')?).ok()
}
