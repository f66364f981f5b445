//! Removes files from the system's file cache.

use std::fs::File;
use std::io;
use std::path::Path;

/// Frees the memory in which Linux caches a file. Other systems keep it.
///
/// # Errors
/// If the file cannot be opened, or the system refuses.
pub fn drop_from_file_cache(path: &Path) -> io::Result<()> {
    let file = File::open(path)?;
    // Pages that a trainer has just written would stay. Read-only file systems may refuse this.
    let _ = file.sync_data();
    #[cfg(target_os = "linux")]
    rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed)?;
    Ok(())
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use std::fs;

    use super::*;

    fn bytes_read_from_disk() -> Option<usize> {
        let counters = fs::read_to_string("/proc/thread-self/io").ok()?;
        counters.lines().find_map(|line| line.strip_prefix("read_bytes: "))?.parse().ok()
    }

    #[test]
    fn a_dropped_file_is_read_from_the_disk_again() {
        const EXT4_AND_XFS: [rustix::fs::FsWord; 2] = [0xef53, 0x5846_5342];
        let file = tempfile::NamedTempFile::new().unwrap();
        let content = vec![7; 1 << 20];
        fs::write(&file, &content).unwrap();

        drop_from_file_cache(file.path()).unwrap();
        let before = bytes_read_from_disk();
        assert!(fs::read(&file).unwrap() == content);

        // other file systems may have no disk
        if EXT4_AND_XFS.contains(&rustix::fs::fstatfs(&file).unwrap().f_type)
            && let Some(before) = before
        {
            assert!(bytes_read_from_disk().unwrap() >= before + content.len());
        }
    }
}
