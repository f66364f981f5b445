//! Finds a key of the whole reward that was appended to the file, and so stands in its last section.

use std::path::Path;

use anyhow::{Result, bail};
use toml::de::{DeTable, DeValue};

use crate::settings::file::line_of;

/// Refuses a key in any section for which `is_of_whole` is true.
pub(super) fn check_sections(path: &Path, text: &str, is_of_whole: impl Fn(&str) -> bool) -> Result<()> {
    let top = DeTable::parse(text)?;
    let mut sections = Vec::from_iter(top.get_ref().values().filter_map(|value| value.get_ref().as_table()));
    while let Some(section) = sections.pop() {
        for (key, value) in section {
            let name = key.get_ref();
            if let DeValue::Table(inner) = value.get_ref() {
                sections.push(inner);
            } else if is_of_whole(name) {
                let place = format!("{}:{}", path.display(), line_of(text, key));
                bail!("{place}: {name} is a key of the whole reward: move this line above the first [section]");
            }
        }
    }
    Ok(())
}
