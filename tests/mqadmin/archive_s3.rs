//! The archive's place, in a real S3 server.

use minimq_archive::{Object, Storage};
use minimq_testkit::{alone, ports};

use super::backup::s3_server;

#[tokio::test]
#[ignore = "needs the program `weed` of SeaweedFS"]
async fn a_place_in_s3_takes_objects_in_parts_and_tells_missing_from_failing() {
    let endpoint = format!("http://127.0.0.1:{}", ports::free(8));
    let variables = [
        ("AWS_ACCESS_KEY_ID", "key"),
        ("AWS_SECRET_ACCESS_KEY", "secret"),
        ("AWS_ALLOW_HTTP", "true"),
        ("AWS_ENDPOINT", &endpoint),
        ("AWS_ENDPOINT_URL_S3", &endpoint),
    ];
    if alone::passed_in_child_with(&variables) {
        return;
    }
    let endpoint = std::env::var("AWS_ENDPOINT").unwrap();
    let port: u16 = endpoint.rsplit(':').next().unwrap().parse().unwrap();
    let folder = tempfile::tempdir().unwrap();
    let mut server = s3_server(folder.path(), port);

    let whole = Storage::open("s3://backups/Köln~1/").unwrap();
    let place = whole.within("b");
    whole.put("b2/other", "0".into()).await.unwrap();
    assert_eq!(place.get("marker").await.unwrap(), None);
    assert!(place.put_new("marker", "1".into()).await.unwrap());
    assert!(!place.put_new("marker", "2".into()).await.unwrap());
    assert_eq!(place.get("marker").await.unwrap().unwrap(), "1");
    for _ in 0..2 {
        place.delete("marker").await.unwrap();
    }

    let name = "%DLQ%a|b/long";
    let mut upload = place.upload(name);
    upload.write(vec![7; 17 << 20].into()).await.unwrap();
    assert_eq!(place.list("").await.unwrap(), []);
    upload.finish().await.unwrap();
    let object = Object {
        name: name.to_owned(),
        length: 17 << 20,
    };
    assert_eq!(place.list("").await.unwrap(), [object]);
    assert_eq!(*place.read(name, 5..7).await.unwrap(), [7, 7]);
    let beyond = place.read(name, 18 << 20..19 << 20).await;
    assert_eq!(beyond.unwrap_err().kind(), std::io::ErrorKind::InvalidData);
    place.delete(name).await.unwrap();
    assert_eq!(place.list("").await.unwrap(), []);

    let error = Storage::open("s3://missing")
        .unwrap()
        .get("marker")
        .await
        .unwrap_err();
    assert!(
        error
            .to_string()
            .contains("the bucket missing does not exist"),
        "{error}"
    );
    server.kill();
    assert!(place.get("marker").await.is_err());
}
