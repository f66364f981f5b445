//! Tests the formats of endpoints.

use super::*;

fn parse(text: &str) -> Option<(Option<bool>, String)> {
    text.parse::<EndpointAddress>().ok().map(|address| (address.secure, address.authority))
}

#[test]
fn an_address_is_a_host_and_a_port() {
    let some = |secure, authority: &str| Some((secure, authority.to_owned()));
    assert_eq!(parse("gateway:7600"), some(None, "gateway:7600"));
    assert_eq!(parse("http://127.0.0.1:7600/"), some(Some(false), "127.0.0.1:7600"));
    assert_eq!(parse("https://rewards.example.com"), some(Some(true), "rewards.example.com:443"));
    assert_eq!(parse("http://[::1]:7600"), some(Some(false), "[::1]:7600"));
    assert_eq!(parse("https://[::1]"), some(Some(true), "[::1]:443"));

    for invalid in
        ["", "gateway", ":1", "a:0", "a:70000", "ftp://a:1", "http://a:1/path", "http://u@a:1", "a b:1", "//a:1"]
    {
        assert_eq!(parse(invalid), None, "{invalid}");
    }
}

#[test]
fn http_endpoints_are_refused_with_tls_options() {
    let endpoint_names = |text: &str, domain: Option<&str>| {
        let tls = TlsArgs { domain: domain.map(str::to_owned), ..TlsArgs::default() };
        let endpoint = text.split(',').map(|address| address.parse().unwrap()).collect();
        let endpoints = EndpointArgs { endpoint, key: KeyArgs::default(), tls }.endpoints();
        endpoints.map(|endpoints| endpoints.iter().map(|endpoint| endpoint.name().to_owned()).collect::<Vec<_>>())
    };

    assert_eq!(endpoint_names("a:1,https://b", None).unwrap(), ["http://a:1", "https://b:443"]);
    assert_eq!(endpoint_names("a:1", Some("gateway")).unwrap(), ["https://a:1"]);
    let error = endpoint_names("https://b,http://a:1", Some("gateway")).unwrap_err();
    assert!(error.to_string().contains("http://a:1 does not use TLS"), "{error}");
}
