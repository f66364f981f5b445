//! Tests the host names that a gateway accepts.

use super::*;

#[test]
fn allowed_hosts_follow_the_settings_and_the_listen_address() {
    let names = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>();
    assert_eq!(Hosts::new(&[], "0.0.0.0:7600"), Hosts::Any);
    assert!(Hosts::new(&[], "0.0.0.0:7600").accepts("assay.lab"));

    let loopback = Hosts::new(&[], "127.0.0.1:7600");
    for known in ["localhost", "LocalHost.", "a.localhost", "127.0.0.1", "[::1]", "10.0.0.7"] {
        assert!(loopback.accepts(known), "{known}");
    }
    for unknown in ["rebound.example", "localhost.example", "127.0.0.1.example", ""] {
        assert!(!loopback.accepts(unknown), "{unknown}");
    }

    let named = Hosts::new(&names(&["assay.lab"]), "0.0.0.0:7600");
    assert!(named.accepts("ASSAY.lab") && named.accepts("10.0.0.7") && !named.accepts("rebound.example"));
}
