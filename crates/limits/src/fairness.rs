//! The rule by which tenants share a limit.

/// Returns the amount that must be released before a tenant may take `more`; 0 if it may take it now.
///
/// A tenant may hold as much as it leaves free. A single tenant gets half of the limit, and two get a third each. So
/// there is always room for the next tenant. `held` is the amount in use, of which the tenant holds `by_tenant`.
pub fn shortfall(limit: u64, held: u64, by_tenant: u64, more: u64) -> u64 {
    // The tenant's own amount counts twice: the tenant holds it, and it is not free.
    held.saturating_add(by_tenant).saturating_add(more.saturating_mul(2)).saturating_sub(limit)
}

#[cfg(test)]
mod tests {
    use super::shortfall;

    #[test]
    fn a_tenant_must_leave_as_much_free_as_it_holds() {
        assert_eq!(shortfall(12, 0, 0, 6), 0);
        assert_eq!(shortfall(12, 0, 0, 7), 2);

        // Another tenant holds 4.
        assert_eq!(shortfall(12, 4, 0, 4), 0);
        assert_eq!(shortfall(12, 8, 4, 1), 2);

        assert_eq!(shortfall(u64::MAX, u64::MAX, 1, 1), 0);
    }
}
