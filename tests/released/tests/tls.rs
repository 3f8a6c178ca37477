//! A service that trusts only the CA of its nodes. Written against `def9168`.

use minimq_client::{Client, Credentials};

#[tokio::test]
async fn a_service_does_not_start_without_the_file_of_its_ca() {
    let folder = tempfile::tempdir().unwrap();
    let server = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let client = Client::builder()
        .name_servers(server.local_addr().unwrap().to_string())
        .credentials(Credentials::new("shop", "secret-of-shop"))
        .tls_ca(folder.path().join("cluster.ca.pem"))
        .build()
        .await;
    let Err(error) = client else {
        panic!("the client would trust any server");
    };
    assert!(error.to_string().contains("cluster.ca.pem"), "{error}");
}
