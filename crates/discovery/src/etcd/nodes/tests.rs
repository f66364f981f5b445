//! Tests of logins that take long.

use std::net::TcpListener;

use tokio::time::Instant;

use super::*;
use crate::Credentials;

#[tokio::test(start_paused = true)]
async fn each_login_that_takes_too_long_doubles_the_timeout_up_to_the_deadline() {
    let silent_node = TcpListener::bind("127.0.0.1:0").unwrap();
    let options = EtcdOptions {
        credentials: Some(Credentials { user: "assay".to_owned(), password: "secret".to_owned() }),
        ..EtcdOptions::new([format!("http://{}", silent_node.local_addr().unwrap())])
    };
    let nodes = Nodes::new(&options).await.unwrap();

    for seconds in [2, 4, 8, 15, 15] {
        let start = Instant::now();
        assert!(nodes.pick().await.is_err());
        assert_eq!(start.elapsed().as_secs(), seconds);
    }
}
