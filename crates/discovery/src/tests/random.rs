//! Applies the same random operations to the registry in memory and to etcd. Outcomes, members and their order must
//! match.

use super::{Incarnation, Key, TestRegistry, key, texts, within_timeout};
use crate::{Claim, Error, Prefix, Registry};

/// A registry under random operations.
struct TestedRegistry {
    backend: TestRegistry,
    registry: Registry,
    claims: [Option<Claim>; 3],
    /// The last epoch that was opened.
    epoch: u64,
}

/// An operation, applied to both registries.
#[derive(Clone, Debug)]
enum RegistryOperation {
    Claim { worker: usize, keys: Vec<Key> },
    Update { worker: usize, value: Vec<u8> },
    Release { worker: usize },
    Expire { worker: usize },
    Open { worker: usize, epoch: Key },
    Close { epoch: Key },
}

impl TestedRegistry {
    async fn new(backend: TestRegistry) -> Self {
        let registry = backend.registry().await;
        Self { backend, registry, claims: [None, None, None], epoch: 0 }
    }

    /// Applies an operation and returns its outcome as text.
    async fn apply(&mut self, operation: &RegistryOperation) -> String {
        let outcome = match operation {
            RegistryOperation::Claim { worker, keys } => {
                let incarnation = Incarnation::new(*worker as u128);
                let claimed = self.registry.claim(keys, incarnation, b"new").await;
                // Replacing a claim revokes its lease, which no longer holds the keys that both claims share.
                claimed.map(|claim| self.claims[*worker].replace(claim)).map(drop)
            }
            RegistryOperation::Update { worker, value } => match &self.claims[*worker] {
                Some(claim) => claim.update(value).await,
                None => return "nobody".to_owned(),
            },
            RegistryOperation::Release { worker } => match self.claims[*worker].take() {
                Some(claim) => claim.release().await,
                None => return "nobody".to_owned(),
            },
            RegistryOperation::Expire { worker } => {
                if let Some(claim) = &self.claims[*worker]
                    && claim.update(b"held").await.is_ok()
                {
                    self.backend.expire(&claim.keys()[0]).await;
                }
                Ok(())
            }
            RegistryOperation::Open { worker, epoch } => match &self.claims[*worker] {
                Some(claim) => claim.open_epoch(epoch, b"open").await.map(|number| {
                    assert!(number > self.epoch);
                    self.epoch = number;
                }),
                None => return "nobody".to_owned(),
            },
            RegistryOperation::Close { epoch } => self.registry.close_epoch(epoch, self.epoch).await,
        };

        outcome.err().as_ref().map_or_else(|| "done".to_owned(), Error::to_string)
    }

    /// Returns the members, with the order in which they were written.
    async fn members(&self) -> Vec<(String, String, Incarnation, usize)> {
        let members = self.registry.list(&Prefix::all()).await.unwrap();
        let order_of = |revision| members.iter().filter(|member| member.revision < revision).count();
        let entries = texts(&members).into_iter().zip(&members);
        entries.map(|((key, value), member)| (key, value, member.holder, order_of(member.revision))).collect()
    }
}

/// A small random generator, so that a seed gives the same operations everywhere.
struct Xorshift(u64);

impl Xorshift {
    fn below(&mut self, end: u64) -> usize {
        // xorshift64
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        (self.0 % end) as usize
    }

    fn operation(&mut self) -> RegistryOperation {
        let worker = self.below(3);
        let epoch = key(["epoch/a", "epoch/b"][self.below(2)]);
        match self.below(12) {
            0..4 => {
                let first = self.below(4);
                let count = 1 + self.below(2);
                RegistryOperation::Claim {
                    worker,
                    keys: (first..first + count).map(|rank| key(&format!("ranks/{rank}"))).collect(),
                }
            }
            4..7 => RegistryOperation::Update { worker, value: vec![b'a' + self.below(26) as u8; 1 + self.below(4)] },
            7 => RegistryOperation::Release { worker },
            8 => RegistryOperation::Expire { worker },
            9..11 => RegistryOperation::Open { worker, epoch },
            _ => RegistryOperation::Close { epoch },
        }
    }
}

#[tokio::test]
async fn memory_and_etcd_agree() {
    for seed in [1, 2, 3] {
        let mut random = Xorshift(0x9e37_79b9_7f4a_7c15 ^ seed);
        let mut memory = TestedRegistry::new(TestRegistry::memory()).await;
        let mut etcd = TestedRegistry::new(TestRegistry::etcd().await).await;

        let mut history = Vec::new();
        for step in 0..150 {
            let operation = random.operation();
            if let RegistryOperation::Claim { worker, .. } = operation {
                // A dropped claim would be released at a different moment in each registry.
                for registry in [&mut memory, &mut etcd] {
                    registry.apply(&RegistryOperation::Release { worker }).await;
                }
            }

            let in_memory = memory.apply(&operation).await;
            let in_etcd = within_timeout(etcd.apply(&operation)).await;
            assert_eq!(in_memory, in_etcd, "seed {seed}, step {step}, {operation:?} after {history:?}");
            assert_eq!(memory.members().await, etcd.members().await, "seed {seed}, step {step}, {operation:?}");
            history.push(operation);
        }
    }
}
