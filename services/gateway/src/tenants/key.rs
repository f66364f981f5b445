//! API keys of the form `ak_<id>_<secret>`.
//!
//! The id is public: policies, logs and metrics refer to a key by it. Only a digest of the secret is stored. As the
//! secret is long and random, the digest may be a fast one without salt.

use std::borrow::{Borrow, Cow};
use std::fmt;
use std::io;
use std::str::FromStr;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use sha2::{Digest as _, Sha256};
use subtle::ConstantTimeEq as _;

/// The public part of a key: ASCII letters, digits and `-`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct KeyId(String);

/// The SHA-256 digest of a secret.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct SecretDigest([u8; 32]);

/// A newly created key. Its secret is stored nowhere else, and cannot be recovered.
pub struct NewKey {
    /// The public part.
    pub id: KeyId,
    /// The complete key, for its user.
    pub text: String,
    /// The digest of the secret, to be stored.
    pub sha256: SecretDigest,
}

/// A key as presented by a client.
pub(super) struct PresentedKey<'a> {
    pub(super) id: &'a str,
    secret: &'a str,
}

/// Prefix of all keys.
const KEY_PREFIX: &str = "ak_";
const MAX_ID_LEN: usize = 64;
/// Separator between the id of a key and the number of an earlier secret.
const EARLIER_SEPARATOR: &str = "--earlier-";

/// Alphabet of ids and secrets, with 5 bits per character: 50 bits for an id, 200 bits for a secret.
const ALPHABET: &[u8; 32] = b"0123456789abcdefghjkmnpqrstvwxyz";
const RANDOM_ID_LEN: usize = 10;
const SECRET_LEN: usize = 40;

// === impl NewKey ===

impl NewKey {
    /// Creates a key with this id, or with a random one.
    ///
    /// # Errors
    /// If the system has no random numbers.
    pub fn random(id: Option<KeyId>) -> io::Result<Self> {
        let id = match id {
            Some(id) => id,
            None => KeyId(random_text(RANDOM_ID_LEN)?),
        };
        let secret = random_text(SECRET_LEN)?;

        let sha256 = SecretDigest::hash(&secret);
        Ok(Self { text: format!("{KEY_PREFIX}{id}_{secret}"), id, sha256 })
    }
}

fn random_text(len: usize) -> io::Result<String> {
    let mut bytes = vec![0; len];
    getrandom::fill(&mut bytes).map_err(|error| io::Error::other(format!("cannot get random numbers: {error}")))?;
    Ok(bytes.into_iter().map(|byte| char::from(ALPHABET[usize::from(byte % 32)])).collect())
}

/// Returns the key in an `authorization` header: a bearer token, or the user name or password of basic authentication.
/// The latter serves clients that accept an address such as `http://KEY:@host`, but no header.
pub(super) fn parse_authorization(header: &str) -> Option<Cow<'_, str>> {
    let (scheme, credentials) = header.split_once(' ')?;
    let credentials = credentials.trim();
    if scheme.eq_ignore_ascii_case("bearer") {
        return Some(Cow::Borrowed(credentials));
    }
    if !scheme.eq_ignore_ascii_case("basic") {
        return None;
    }

    let decoded = String::from_utf8(BASE64.decode(credentials).ok()?).ok()?;
    let (user, password) = decoded.split_once(':')?;
    let key = if user.starts_with(KEY_PREFIX) { user } else { password };
    Some(Cow::Owned(key.to_owned()))
}

// === impl PresentedKey ===

impl<'a> PresentedKey<'a> {
    /// Splits a key into id and secret. Returns `None` if the text is not a key.
    pub(super) fn parse(text: &'a str) -> Option<Self> {
        let (id, secret) = text.strip_prefix(KEY_PREFIX)?.rsplit_once('_')?;
        (!id.is_empty() && !secret.is_empty()).then_some(Self { id, secret })
    }

    /// Returns true if the secret has this digest. Compares in constant time.
    pub(super) fn matches(&self, digest: &SecretDigest) -> bool {
        SecretDigest::hash(self.secret).0.ct_eq(&digest.0).into()
    }
}

// === impl KeyId ===

impl KeyId {
    /// Returns the text of the id.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the id under which an earlier secret of this key is stored until it expires. The format of keys has room
    /// for only one replaced secret of a key.
    ///
    /// # Errors
    /// If the id is too long.
    pub fn earlier_secret_id(&self, number: usize) -> Result<Self, String> {
        format!("{}{EARLIER_SEPARATOR}{number}", self.0).parse()
    }

    /// Returns the id of the key that this is an earlier secret of, if it is one.
    pub fn owner_of_earlier_secret(&self) -> Option<&str> {
        let (id, number) = self.0.rsplit_once(EARLIER_SEPARATOR)?;
        (!id.is_empty() && number.parse::<usize>().is_ok()).then_some(id)
    }
}

impl fmt::Display for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl FromStr for KeyId {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let has_valid_characters = text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
        if has_valid_characters && (1..=MAX_ID_LEN).contains(&text.len()) {
            return Ok(Self(text.to_owned()));
        }
        Err(format!("{text:?} is not a valid key id, expected 1 to {MAX_ID_LEN} letters, digits and -"))
    }
}

impl Borrow<str> for KeyId {
    fn borrow(&self) -> &str {
        &self.0
    }
}

// === impl SecretDigest ===

impl SecretDigest {
    fn hash(secret: &str) -> Self {
        Self(Sha256::digest(secret).into())
    }
}

impl fmt::Display for SecretDigest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for SecretDigest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl FromStr for SecretDigest {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let invalid = || "expected the 64 hexadecimal digits of a SHA-256".to_owned();
        if text.len() != 64 || !text.bytes().all(|digit| digit.is_ascii_hexdigit()) {
            return Err(invalid());
        }

        let mut digest = [0; 32];
        for (index, byte) in digest.iter_mut().enumerate() {
            *byte = u8::from_str_radix(&text[2 * index..2 * index + 2], 16).map_err(|_| invalid())?;
        }
        Ok(Self(digest))
    }
}

serde_as_text!(KeyId, SecretDigest);
