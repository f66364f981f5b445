//! Filters that compare the items of a sequence by a key. They ignore the case of texts by default.

use std::cmp::Ordering;
use std::collections::HashSet;

use minijinja::Value;
use minijinja::value::Tuple;

use super::path::AttributePath;
use crate::args::{Arguments, bool_or, expect_str, type_error};
use crate::error::{Result, invalid_operation};
use crate::value::{Generator, check_hashable, compare, dict_pairs, is_dict, items};

/// An item and the key by which it is compared.
struct SortEntry {
    key: Value,
    item: Value,
}

/// `sort(reverse=false, case_sensitive=false, attribute=none)`. Commas separate several attributes.
pub(super) fn sort(value: &Value, arguments: Arguments) -> Result<Value> {
    let [reverse, case_sensitive, attribute] = arguments.bind("sort", ["reverse", "case_sensitive", "attribute"], 0)?;
    let case_sensitive = bool_or(case_sensitive, false);
    let paths: Vec<AttributePath> = match attribute.as_ref().and_then(Value::as_str) {
        Some(list) => list.split(',').map(|path| AttributePath::new(Some(Value::from(path)))).collect::<Result<_>>()?,
        None => vec![AttributePath::new(attribute)?],
    };

    let mut entries = Vec::new();
    for item in items(value)? {
        let keys = paths.iter().map(|path| path.sort_key(&item, case_sensitive)).collect::<Result<Vec<_>>>()?;
        entries.push(SortEntry { key: Value::from(keys), item });
    }

    let entries = sort_entries(entries, bool_or(reverse, false))?;
    Ok(entries.into_iter().map(|entry| entry.item).collect())
}

/// `dictsort(case_sensitive=false, by='key', reverse=false)`. Returns pairs of keys and values.
pub(super) fn dictsort(dict: &Value, arguments: Arguments) -> Result<Value> {
    let [case_sensitive, by, reverse] = arguments.bind("dictsort", ["case_sensitive", "by", "reverse"], 0)?;
    if !is_dict(dict) {
        return Err(type_error("a mapping", dict));
    }
    let case_sensitive = bool_or(case_sensitive, false);
    let by_value = match by.as_ref().map(expect_str).transpose()? {
        None | Some("key") => false,
        Some("value") => true,
        Some(_) => return Err(invalid_operation("you can only sort by either \"key\" or \"value\"")),
    };

    let mut entries = Vec::new();
    for (key, value) in dict_pairs(dict)? {
        let sort_key = AttributePath::default().sort_key(if by_value { &value } else { &key }, case_sensitive)?;
        entries.push(SortEntry { key: sort_key, item: Value::from(Tuple::from([key, value])) });
    }

    let entries = sort_entries(entries, bool_or(reverse, false))?;
    Ok(entries.into_iter().map(|entry| entry.item).collect())
}

/// `groupby(attribute, default=none, case_sensitive=false)`. Returns pairs of an attribute and its items.
pub(super) fn groupby(value: &Value, arguments: Arguments) -> Result<Value> {
    let parameters = ["attribute", "default", "case_sensitive"];
    let [attribute, default, case_sensitive] = arguments.bind("groupby", parameters, 1)?;
    let case_sensitive = bool_or(case_sensitive, false);
    let path = AttributePath::with_default(attribute, default)?;

    let mut entries = Vec::new();
    for item in items(value)? {
        entries.push(SortEntry { key: path.sort_key(&item, case_sensitive)?, item });
    }

    let mut groups = Vec::new();
    let mut entries = sort_entries(entries, false)?.into_iter().peekable();
    while let Some(SortEntry { key, item }) = entries.next() {
        // the group is named after its first item, in the original case
        let name = path.get(&item)?;
        let mut members = vec![item];
        while let Some(entry) = entries.next_if(|entry| key == entry.key) {
            members.push(entry.item);
        }
        groups.push(Value::from(Tuple::from([name, Value::from(members)])));
    }
    Ok(groups.into_iter().collect())
}

/// `unique(case_sensitive=false, attribute=none)`. Keeps the first item with each key.
pub(super) fn unique(value: &Value, arguments: Arguments) -> Result<Value> {
    let [case_sensitive, attribute] = arguments.bind("unique", ["case_sensitive", "attribute"], 0)?;
    let case_sensitive = bool_or(case_sensitive, false);
    let path = AttributePath::new(attribute)?;

    let mut seen_keys = HashSet::new();
    let mut unique_items = Vec::new();
    for item in items(value)? {
        let key = path.sort_key(&item, case_sensitive)?;
        check_hashable(&key)?;
        if seen_keys.insert(key) {
            unique_items.push(item);
        }
    }
    Ok(Generator::yielding(unique_items))
}

/// `max(case_sensitive=false, attribute=none)` if `direction` is `Greater`, and `min` if it is `Less`.
pub(super) fn extreme(name: &str, direction: Ordering, value: &Value, arguments: Arguments) -> Result<Value> {
    let [case_sensitive, attribute] = arguments.bind(name, ["case_sensitive", "attribute"], 0)?;
    let case_sensitive = bool_or(case_sensitive, false);
    let path = AttributePath::new(attribute)?;

    let mut best: Option<SortEntry> = None;
    for item in items(value)? {
        let key = path.sort_key(&item, case_sensitive)?;
        let is_better = match &best {
            Some(best) => compare(&key, &best.key)? == Some(direction),
            None => true,
        };
        if is_better {
            best = Some(SortEntry { key, item });
        }
    }
    Ok(best.map(|entry| entry.item).unwrap_or_default())
}

/// Sorts stably by key. Returns an error if two keys cannot be compared.
///
/// This is a merge sort, because the standard library's sorts cannot fail, and may panic if the order is not total.
fn sort_entries(mut entries: Vec<SortEntry>, reverse: bool) -> Result<Vec<SortEntry>> {
    if entries.len() < 2 {
        return Ok(entries);
    }

    let mut sorted = Vec::with_capacity(entries.len());
    let second_half = entries.split_off(entries.len() / 2);
    let mut earlier = sort_entries(entries, reverse)?.into_iter().peekable();
    let mut later = sort_entries(second_half, reverse)?.into_iter().peekable();

    let precedes = if reverse { Ordering::Greater } else { Ordering::Less };
    while let (Some(first), Some(second)) = (earlier.peek(), later.peek()) {
        // Python's result would depend on the order in which it compares the items
        let order = compare(&second.key, &first.key)?.ok_or_else(|| invalid_operation("NaN cannot be sorted"))?;
        sorted.extend(if order == precedes { later.next() } else { earlier.next() });
    }
    sorted.extend(earlier.chain(later));
    Ok(sorted)
}
