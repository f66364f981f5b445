//! Tests the choice of the model, and the order of the endpoints.

use super::*;
use crate::status_text;

fn gateway() -> GatewayConnection {
    let channel = tonic::transport::Endpoint::from_static("http://nowhere").connect_lazy();
    GatewayConnection { name: "gw".to_owned(), endpoint: Endpoint::new("gw", Network::memory(), "gw"), channel }
}

fn model(name: &str) -> v1::Model {
    v1::Model { name: name.to_owned(), reads_rubrics: Some(false), ..v1::Model::default() }
}

#[tokio::test]
async fn choosing_a_model_checks_its_name_and_max_length() {
    let choose = |names: &[&str], model_name: &str, max_length| {
        let model = |name: &&str| v1::Model { max_accepted_length: 100, is_default: names.len() == 1, ..model(name) };
        let options = v1::Options { model: model_name.to_owned(), max_length, ..v1::Options::default() };
        let chosen = gateway().select_model(names.iter().map(model).collect(), &options);
        chosen.map(|model| model.name).map_err(|error| error.to_string())
    };

    assert_eq!(choose(&["a"], "", 0).unwrap(), "a");
    assert_eq!(choose(&["a", "b"], "b", 100).unwrap(), "b");
    assert_eq!(choose(&["a", "b"], "c", 0).unwrap_err(), "gw: the model c is not served: name one of a, b");
    assert_eq!(choose(&["a", "b"], "", 0).unwrap_err(), "gw: several models are served: name one of a, b");
    assert_eq!(choose(&[], "", 0).unwrap_err(), "gw: no model is served");
    let problem = choose(&["a"], "", 101).unwrap_err();
    assert!(problem.ends_with("a maximum length of 101 tokens exceeds the model's limit of 100 tokens"), "{problem}");
}

#[tokio::test]
async fn an_adapter_has_to_be_named() {
    let model =
        |name: &str, base: &str| v1::Model { base: base.to_owned(), is_default: base.is_empty(), ..model(name) };
    let choose = |name: &str| {
        let served = vec![model("a", "b"), model("b", ""), model("c", "b")];
        let chosen = gateway().select_model(served, &v1::Options { model: name.to_owned(), ..v1::Options::default() });
        chosen.map(|model| model.name).ok()
    };

    let found = ["", "a", "b:a", "c:a", "b:b"].map(choose);
    assert_eq!(found.each_ref().map(Option::as_deref), [Some("b"), Some("a"), Some("a"), None, None]);
}

#[tokio::test]
async fn endpoints_are_dialed_round_robin() {
    let network = Network::tcp(None, None);
    let list = ["127.0.0.1:1", "127.0.0.2:1"].map(|address| Endpoint::new(address, network.clone(), address));
    let mut endpoints = Endpoints::new(list.to_vec()).unwrap();

    let mut dialed = Vec::new();
    for _ in 0..3 {
        let Err((name, status)) = endpoints.dial().await else { panic!("nobody listens there") };
        assert!(status_text(&status).contains("refused"), "{status}");
        dialed.push(name);
    }

    assert_eq!(dialed, ["127.0.0.1:1", "127.0.0.2:1", "127.0.0.1:1"]);
    assert!(Endpoints::new(Vec::new()).is_err());
}

#[test]
fn a_key_from_a_file_is_trimmed() {
    let with_key = |key| Endpoint::new("gw", Network::memory(), "gw").with_key(key);
    for key in ["ak_1_a\n", "\u{feff}ak_1_a\r\n", " ak_1_a "] {
        assert_eq!(with_key(key).unwrap().key.0.unwrap(), "Bearer ak_1_a");
    }
    assert!(with_key("ak_1_a\nak_2_b").is_err());
}
