//! Ties a generation to its files. The first digest that the record gets for a generation holds, and all replicas must
//! find the same.

use proto::shard::v1::ServedEncoding;

use crate::record::{ModelRecord, WeightsContent};

/// The reason why a replica must not serve the files that it has found.
#[derive(Debug, thiserror::Error)]
pub enum ContentError {
    /// The files are not those that the generation stands for.
    #[error(
        "generation {generation} stands for weights with the digest {expected}, but the files here have {found}: put those \
         weights there, or load these as a new generation, without --generation and --digest, pin keys to that, and \
         unload the old one if it remains"
    )]
    OtherFiles {
        /// The generation.
        generation: u64,
        /// The digest in the record.
        expected: String,
        /// The digest of the files.
        found: String,
    },
    /// The files are almost those that another replica serves as the same generation.
    #[error(
        "{0} in only a few places, as a damaged copy does: copy the weights again, or give them another --generation if \
         they are meant to differ"
    )]
    DamagedCopy(String),
    /// The record no longer tells which files the generation stands for.
    #[error("generation {0} was unloaded meanwhile")]
    Unloaded(u64),
}

/// Number of earlier settings whose contents and encodings a record keeps, for a return to them.
const MAX_OTHER_SETTINGS: usize = 2;
/// Number of hexadecimal digits of a digest.
const DIGEST_DIGITS: usize = 64;

/// Returns the content that a generation must have in a process whose settings name these sources.
pub fn find_content<'a>(
    record: &'a ModelRecord,
    generation: u64,
    settings: Option<&str>,
) -> Option<&'a WeightsContent> {
    Some(&record.contents[content_index(record, generation, settings)?])
}

fn content_index(record: &ModelRecord, generation: u64, settings: Option<&str>) -> Option<usize> {
    // other settings may use a number for other files, unless a command has loaded it
    let is_loaded = record.source_of(generation).is_some();
    record.contents.iter().position(|content| {
        let applies = is_loaded || content.settings.is_none() || content.settings.as_deref() == settings;
        content.generation == generation && applies
    })
}

/// Returns true if the record has this digest for the generation.
pub fn is_pinned(record: &ModelRecord, found: &WeightsContent) -> bool {
    find_content(record, found.generation, found.settings.as_deref()).is_some_and(|known| known.digest == found.digest)
}

/// Lets replicas load a generation only if its files have this digest. None accepts any.
///
/// # Errors
/// If it is no digest, or if the generation has another one.
pub(crate) fn expect_digest(record: &mut ModelRecord, generation: u64, digest: Option<&str>) -> Result<(), String> {
    let Some(digest) = digest else { return Ok(()) };
    if digest.len() != DIGEST_DIGITS || !digest.bytes().all(|digit| digit.is_ascii_hexdigit()) {
        return Err(format!("a digest has {DIGEST_DIGITS} hexadecimal digits, as `assay inspect` prints it"));
    }

    let expected = WeightsContent { generation, digest: digest.to_ascii_lowercase(), ..WeightsContent::default() };
    let known: Vec<_> = record.contents.iter().filter(|content| content.generation == generation).collect();
    if known.is_empty() {
        record.contents.push(expected);
    } else if known.iter().all(|content| content.digest != expected.digest) {
        return Err(format!("generation {generation} has another digest: leave it out to get the next number"));
    }
    Ok(())
}

/// Checks that the record has no other digest for a generation.
///
/// # Errors
/// Both digests, if it has.
pub fn check_content(record: &ModelRecord, found: &WeightsContent) -> Result<(), ContentError> {
    match find_content(record, found.generation, found.settings.as_deref()) {
        Some(expected) if expected.digest != found.digest => Err(ContentError::OtherFiles {
            generation: found.generation,
            expected: expected.digest.clone(),
            found: found.digest.clone(),
        }),
        _ => Ok(()),
    }
}

/// Checks a record after [`add_content`], before a version is loaded. A replica that lags behind may have opened a
/// generation that is unloaded by now, and has answered with other files.
///
/// # Errors
/// If the record has another digest for the generation, or none.
pub fn check_pinned(record: &ModelRecord, found: &WeightsContent) -> Result<(), ContentError> {
    check_content(record, found)?;
    // replicas keep their versions if the registry has lost the record
    let is_lost = record.model.is_none();
    if is_lost || is_pinned(record, found) { Ok(()) } else { Err(ContentError::Unloaded(found.generation)) }
}

/// Adds the content of a generation unless it is known, and removes that of versions that are unloaded.
pub fn add_content(record: &mut ModelRecord, found: &WeightsContent) {
    if let Some(index) = content_index(record, found.generation, found.settings.as_deref()) {
        let known = &mut record.contents[index];
        // an expected digest has no commit yet
        if known.digest == found.digest && known.commit.is_none() && found.settings.is_none() {
            known.commit.clone_from(&found.commit);
        }
        return;
    }

    if found.settings.is_none() && record.source_of(found.generation).is_none() {
        return;
    }

    let (mut configured, mut loaded): (Vec<_>, Vec<_>) =
        std::mem::take(&mut record.contents).into_iter().partition(|content| content.settings.is_some());
    configured.drain(..configured.len().saturating_sub(MAX_OTHER_SETTINGS + usize::from(found.settings.is_none())));
    loaded.retain(|content| record.may_load(content.generation));
    record.contents = [configured, loaded, vec![found.clone()]].concat();
}

/// Sets the encoding for its settings.
pub fn set_encoding(record: &mut ModelRecord, encoding: &ServedEncoding) {
    let encodings = &mut record.encodings;
    if !encodings.contains(encoding) {
        encodings.retain(|other| other.settings != encoding.settings);
        encodings.drain(..encodings.len().saturating_sub(MAX_OTHER_SETTINGS));
        encodings.push(encoding.clone());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::VersionSource;
    use crate::stored::optional;

    fn content(generation: u64, digest: &str, settings: &str) -> WeightsContent {
        WeightsContent { generation, digest: digest.to_owned(), settings: optional(settings.to_owned()), commit: None }
    }

    fn record_with(generation: u64) -> ModelRecord {
        ModelRecord { versions: vec![VersionSource::configured(generation)], ..ModelRecord::default() }
    }

    #[test]
    fn the_first_digest_of_a_generation_holds_for_the_same_settings() {
        let mut record = record_with(2);
        for found in [content(1, "a", "/x"), content(1, "b", "/x"), content(2, "c", ""), content(2, "d", "")] {
            add_content(&mut record, &found);
        }
        assert_eq!(record.contents, [content(1, "a", "/x"), content(2, "c", "")]);

        assert!(check_content(&record, &content(1, "b", "/x")).is_err());
        assert!(check_content(&record, &content(1, "b", "/y")).is_ok());
        // the settings were updated to a version that was loaded before
        assert!(check_content(&record, &content(2, "c", "/y")).is_ok());
        assert!(check_content(&record, &content(2, "d", "/y")).is_err());
    }

    #[test]
    fn a_generation_that_is_unloaded_is_not_loaded_unless_the_record_is_lost() {
        let mut record = ModelRecord { model: Some("m".to_owned()), ..record_with(3) };
        add_content(&mut record, &content(2, "a", ""));
        assert!(matches!(check_pinned(&record, &content(2, "a", "")), Err(ContentError::Unloaded(2))));
        assert!(check_pinned(&ModelRecord::default(), &content(2, "a", "")).is_ok());
    }

    #[test]
    fn the_record_stays_small() {
        let mut record = ModelRecord::default();
        for generation in 1..50 {
            record.versions = record_with(2 * generation).versions;
            let settings = format!("/{generation}");
            add_content(&mut record, &content(2 * generation + 1, "a", &settings));
            add_content(&mut record, &content(2 * generation, "b", ""));
            set_encoding(&mut record, &ServedEncoding { settings, ..ServedEncoding::default() });
        }
        assert_eq!((record.contents.len(), record.encodings.len()), (4, 3));
    }
}
