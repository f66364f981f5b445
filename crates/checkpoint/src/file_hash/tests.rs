//! Tests the hash of a file, and when it is used again.

use std::fs;

use tempfile::TempDir;

use super::*;

/// A large file of zeros, and a hasher with an empty store.
struct LargeFile {
    folder: TempDir,
    file: File,
    hasher: FileHasher,
}

const SIZE: u64 = MIN_LARGE_FILE_BYTES + 3;

impl LargeFile {
    fn new() -> Self {
        // the usual folder may be on tmpfs, whose hashes are not stored
        let folder = TempDir::new_in(std::env::current_exe().unwrap().parent().unwrap()).unwrap();
        let file = File::create_new(folder.path().join("weights")).unwrap();
        file.set_len(SIZE).unwrap();
        while !ChangeStamp::of_file(&file).unwrap().is_settled() {
            thread::yield_now();
        }

        let hasher = FileHasher::new(Some(folder.path().join("store")), false);
        Self { folder, file, hasher }
    }

    /// Hashes the file through a link. The process knows nothing about a link with a new name, like a later process.
    fn hash_as(&self, name: &str) -> Hash {
        let link = self.folder.path().join(name);
        if !link.exists() {
            std::os::unix::fs::symlink("weights", &link).unwrap();
        }
        self.hasher.hash_all(&[&link]).unwrap()[0]
    }
}

#[test]
fn any_number_of_threads_gives_the_hash_of_all_blocks() {
    let large = LargeFile::new();
    for offset in (0..SIZE - 8).step_by(50_001).chain([SIZE - 8]) {
        large.file.write_all_at(&offset.to_be_bytes(), offset).unwrap();
    }

    let mut expected = SIZE.to_le_bytes().to_vec();
    for block in fs::read(large.folder.path().join("weights")).unwrap().chunks(4 << 20) {
        expected.extend(blake3::hash(block).as_bytes());
    }
    let path = large.folder.path().join("weights");
    let phase = Phase::start(String::new(), false);
    for threads in [1, 2, 3, 64] {
        assert_eq!(HashedFile::open(&path).unwrap().hash(threads, &phase).unwrap(), blake3::hash(&expected));
    }

    let mut download = StreamHasher::default();
    fs::read(&path).unwrap().chunks(1_000_003).for_each(|chunk| download.update(chunk));
    assert_eq!(download.verify("etag"), Ok(blake3::hash(&expected)));
}

#[test]
fn a_write_that_keeps_size_and_time_of_modification_changes_the_hash() {
    let large = LargeFile::new();
    let modified = large.file.metadata().unwrap().modified().unwrap();
    let mut hashes = vec![large.hash_as("weights")];

    for (byte, name) in (1..).zip(["later", "weights", "weights"]) {
        large.file.write_all_at(&[byte], SIZE / 2).unwrap();
        large.file.set_modified(modified).unwrap();

        let hash = large.hash_as(name);
        assert!(!hashes.contains(&hash), "write {byte}");
        hashes.push(hash);
    }
}

#[test]
#[cfg(target_os = "linux")]
fn a_stored_hash_is_used_unless_it_is_damaged() {
    let large = LargeFile::new();
    let store = large.hasher.store.as_deref().unwrap();
    let right = large.hash_as("first");
    let stored = fs::read_dir(store).unwrap().next().unwrap().unwrap().path();

    let planted = blake3::hash(b"planted");
    HashEntry::new(store, ChangeStamp::of_file(&large.file).unwrap(), None).unwrap().write(planted);
    assert_eq!(large.hash_as("second"), planted);

    let text = fs::read_to_string(&stored).unwrap();
    fs::write(&stored, format!("0000{}", &text[4..])).unwrap();
    assert_eq!(large.hash_as("third"), right);
}

#[test]
fn a_store_that_cannot_be_written_is_no_error() {
    let large = LargeFile::new();
    fs::write(large.folder.path().join("store"), "not a folder").unwrap();
    assert_eq!(large.hash_as("first"), large.hash_as("second"));
}
