//! The places of policies in a file of keys and in the registry. Keys and tenants are stored in the same way.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::str::FromStr;

use discovery::{InvalidKey, Key as RegistryKey};
use protocol::registry::escape;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::key::KeyId;
use super::policy::{KeyFile, KeyPolicy, TenantName, TenantPolicy};

/// A policy that is stored under a name.
pub trait StoredPolicy: Clone + Serialize + DeserializeOwned {
    /// The name.
    type Name: Clone + Ord + Display + FromStr;
    /// The word for its owner in messages.
    const NOUN: &str;
    /// The folder of the registry, with an entry of JSON for each name.
    const FOLDER: &str;

    /// Returns the policies of this kind in a file.
    fn table(file: &mut KeyFile) -> &mut BTreeMap<Self::Name, Self>;

    /// Returns the entry of a name in the registry.
    ///
    /// # Errors
    /// If the name is too long.
    fn registry_key(name: &Self::Name) -> Result<RegistryKey, InvalidKey> {
        RegistryKey::new(Self::FOLDER)?.join(escape(&name.to_string()))
    }

    /// Returns the name of an entry in the registry; None if it is invalid.
    fn parse_name(key: &RegistryKey) -> Option<Self::Name> {
        let mut parts = key.as_str().strip_prefix(Self::FOLDER)?.strip_prefix('/')?.split('=');
        let mut name = parts.next()?.to_owned();
        // `escape` writes other characters as = and two digits
        for part in parts {
            let (digits, rest) = part.split_at_checked(2)?;
            name.push(u8::from_str_radix(digits, 16).ok()?.into());
            name.push_str(rest);
        }
        name.parse().ok()
    }
}

impl StoredPolicy for KeyPolicy {
    type Name = KeyId;
    const NOUN: &str = "key";
    const FOLDER: &str = "tenants/keys";

    fn table(file: &mut KeyFile) -> &mut BTreeMap<KeyId, Self> {
        &mut file.keys
    }
}

impl StoredPolicy for TenantPolicy {
    type Name = TenantName;
    const NOUN: &str = "tenant";
    const FOLDER: &str = "tenants/limits";

    fn table(file: &mut KeyFile) -> &mut BTreeMap<TenantName, Self> {
        &mut file.tenants
    }
}
