//! Tests of tenants' weights.

use super::*;

#[test]
fn a_tenant_that_is_not_listed_has_one_share() {
    let two = NonZeroU32::new(2).unwrap();
    let tenants = Tenants([("lab".to_owned(), two)].into());
    assert_eq!((tenants.weight("lab"), tenants.weight("x")), (two, NonZeroU32::MIN));
}
