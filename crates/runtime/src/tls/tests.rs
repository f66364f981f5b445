//! Invalid TLS files of all kinds. Valid ones are used in the tests of `net`.

use std::path::PathBuf;

use super::{ClientTls, ServerTls, expiries, shown};
use crate::tests::{TestAuthority, serve};
use crate::{Health, Network};

fn server_error(tls: ServerTls) -> String {
    tls.load().unwrap_err().to_string()
}

fn client_error(tls: ClientTls) -> String {
    tls.load().unwrap_err().to_string()
}

#[test]
fn a_file_that_is_wrong_is_named() {
    let authority = TestAuthority::new();
    let (certificate, key) = authority.sign("shard");
    let valid = ServerTls { certificate: certificate.clone(), key: key.clone(), client_ca: None };
    valid.load().unwrap();

    let missing = PathBuf::from("/nowhere/tls.pem");
    let expected = "/nowhere/tls.pem: No such file or directory (os error 2)";
    assert_eq!(server_error(ServerTls { certificate: missing.clone(), ..valid.clone() }), expected);
    assert_eq!(server_error(ServerTls { key: missing.clone(), ..valid.clone() }), expected);
    assert_eq!(server_error(ServerTls { client_ca: Some(missing.clone()), ..valid.clone() }), expected);
    assert_eq!(client_error(ClientTls { ca: Some(missing), ..ClientTls::default() }), expected);

    let swapped = server_error(ServerTls { certificate: key.clone(), key: certificate.clone(), client_ca: None });
    assert_eq!(swapped, format!("{}: the file contains no certificate", key.display()));
    let twice = server_error(ServerTls { key: certificate.clone(), ..valid.clone() });
    assert_eq!(twice, format!("{}: the file contains no unencrypted private key", certificate.display()));

    let empty = authority.write("empty.pem", "");
    let no_authority = server_error(ServerTls { client_ca: Some(empty.clone()), ..valid.clone() });
    assert_eq!(no_authority, format!("{}: the file contains no certificate", empty.display()));

    let garbled = authority.write("garbled.pem", "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n");
    let untrusting = client_error(ClientTls { ca: Some(garbled.clone()), ..ClientTls::default() });
    assert_eq!(untrusting, format!("{}: the file contains no valid certificate", garbled.display()));

    let damaged = authority.write("damaged.pem", "-----BEGIN CERTIFICATE-----\n???\n-----END CERTIFICATE-----\n");
    let damage = server_error(ServerTls { certificate: damaged.clone(), ..valid });
    assert!(damage.starts_with(&format!("{}: ", damaged.display())), "{damage}");
}

#[test]
fn files_that_do_not_fit_are_refused() {
    let authority = TestAuthority::new();
    let (certificate, _) = authority.sign("shard");
    let (_, key) = authority.sign("gateway");
    let error = server_error(ServerTls { certificate: certificate.clone(), key, client_ca: None });
    assert!(error.starts_with(&format!("{}: ", certificate.display())), "{error}");
    assert!(error.contains("key"), "{error}");
}

#[test]
fn an_own_certificate_that_has_expired_is_refused() {
    let authority = TestAuthority::new();
    let (certificate, key) = authority.sign_until("old", 2020);
    let name = certificate.display();
    let refused = format!("{name}: the certificate of CN=rcgen self signed cert expired at 2020-01-01T00:00:00Z");
    let tls = ServerTls { certificate: certificate.clone(), key: key.clone(), client_ca: None };
    assert_eq!(server_error(tls), refused);
    let ca = Some(authority.certificate());
    assert_eq!(client_error(ClientTls { ca, certificate: Some(certificate), key: Some(key), domain: None }), refused);
}

#[test]
fn a_client_presents_a_certificate_and_its_key_or_neither() {
    let authority = TestAuthority::new();
    let (certificate, key) = authority.sign("gateway");
    let valid = ClientTls {
        ca: Some(authority.certificate()),
        certificate: Some(certificate.clone()),
        key: Some(key.clone()),
        domain: Some("shard".to_owned()),
    };
    valid.load().unwrap();

    let needs = "a client that presents a certificate needs its key as well";
    let error = client_error(ClientTls { key: None, ..valid.clone() });
    assert_eq!(error, format!("{}: {needs}: `key` is not set", certificate.display()));
    let error = client_error(ClientTls { certificate: None, ..valid.clone() });
    assert_eq!(error, format!("{}: {needs}: `certificate` is not set", key.display()));
    let error = client_error(ClientTls { domain: Some("not a name".to_owned()), ..valid });
    assert!(error.contains("domain \"not a name\": "), "{error}");
}

#[test]
fn settings_are_paths() {
    let text = r#"{"certificate": "/tls/tls.crt", "key": "/tls/tls.key"}"#;
    let tls: ServerTls = serde_json::from_str(text).unwrap();
    assert_eq!((tls.key.to_str(), tls.client_ca), (Some("/tls/tls.key"), None));
    assert!(serde_json::from_str::<ServerTls>(r#"{"certificate": "/tls/tls.crt"}"#).is_err());
    assert!(serde_json::from_str::<ClientTls>(r#"{"cert": "/tls/tls.crt"}"#).is_err());
    assert_eq!(serde_json::from_str::<ClientTls>("{}").unwrap(), ClientTls::default());
}

#[tokio::test]
async fn server_certificates_are_read_without_trust_or_a_client_certificate() {
    let authority = TestAuthority::new();
    let (certificate, key) = authority.sign_until("127.0.0.1", 3000);
    let written = expiries(&certificate).unwrap();
    assert_eq!(
        written[0].to_string(),
        "the certificate of CN=rcgen self signed cert, valid until 3000-01-01T00:00:00Z"
    );

    for client_ca in [None, Some(authority.certificate())] {
        let tls = ServerTls { certificate: certificate.clone(), key: key.clone(), client_ca };
        let network = Network::tcp(Some(tls.watch("tls").unwrap()), None);
        let listener = network.listen("127.0.0.1:0").await.unwrap();
        let address = listener.address().to_owned();
        let _shutdown = serve(&network, listener, &Health::new().await);
        assert_eq!(shown(&address, None).await.unwrap(), written);
    }

    let plain = Network::tcp(None, None).listen("127.0.0.1:0").await.unwrap();
    let address = plain.address().to_owned();
    drop(plain);
    assert!(shown(&address, None).await.is_err());
}
