//! A folder and the simulated place behave alike. The tests of the programs use S3.

use std::os::unix::fs::symlink;

use bytes::Bytes;
use futures_util::TryStreamExt;
use minimq_archive::{Condition, Simulated, Storage, is_missing_or_damaged};

/// An upload sends nothing until it has a part of 8 MiB.
const MORE_THAN_A_PART: usize = 9 << 20;

async fn names(place: &Storage, folder: &str) -> Vec<String> {
    let objects = place.list(folder).await.unwrap();
    objects.into_iter().map(|object| object.name).collect()
}

#[tokio::test]
async fn objects_appear_whole_and_stay_within_their_place() {
    let folder = tempfile::tempdir().unwrap();
    let root = folder.path().join("archive");
    for whole in [
        Storage::simulated(&Simulated::default()),
        Storage::open(root.to_str().unwrap()).unwrap(),
    ] {
        let place = whole.within("b");
        assert_eq!(place.get("marker").await.unwrap(), None);
        assert!(names(&place, "").await.is_empty());
        assert!(!root.exists(), "reading makes no folder");
        place.create().await.unwrap();
        assert!(place.put_new("marker", "1".into()).await.unwrap());
        assert!(!place.put_new("marker", "2".into()).await.unwrap());
        assert_eq!(place.get("marker").await.unwrap().unwrap(), "1");
        whole.put("b2/other", "3".into()).await.unwrap();

        let mut upload = place.upload("T/long");
        for byte in 0..3 {
            upload.write(vec![byte; 5 << 20].into()).await.unwrap();
        }
        assert_eq!(place.get("T/long").await.unwrap(), None);
        upload.finish().await.unwrap();
        let border = 10 << 20;
        assert_eq!(
            *place.read("T/long", border - 1..border + 1).await.unwrap(),
            [1, 2]
        );
        assert!(place.get("T/long").await.is_err(), "it is not small");
        assert_eq!(names(&place, "").await, ["T/long", "marker"]);
        assert_eq!(names(&place, "T").await, ["T/long"]);
        for _ in 0..2 {
            place.delete("T/long").await.unwrap();
        }
        assert!(place.delete("../b2/other").await.is_err());
        assert_eq!(names(&whole, "").await, ["b/marker", "b2/other"]);
    }
}

#[tokio::test]
async fn a_write_does_not_make_a_moved_folder_anew() {
    let folder = tempfile::tempdir().unwrap();
    let root = folder.path().join("archive");
    let away = folder.path().join("away");
    let whole = Storage::open(root.to_str().unwrap()).unwrap();
    let set = whole.within("cluster").within("set");
    let set_folder = root.join("cluster/set");
    for (place, moved) in [(&set, &set_folder), (&set, &root), (&whole, &root)] {
        place.create().await.unwrap();
        let mut begun = place.upload("T/begun");
        begun.write(vec![0; MORE_THAN_A_PART].into()).await.unwrap();
        std::fs::rename(moved, &away).unwrap();
        for outcome in [
            begun.finish().await,
            place.put("note", "1".into()).await,
            place.put("T/short", "1".into()).await,
            place
                .upload("T/long")
                .write(vec![0; MORE_THAN_A_PART].into())
                .await,
        ] {
            let error = outcome.unwrap_err();
            assert!(
                !is_missing_or_damaged(&error) && error.to_string().contains("its folder is gone")
            );
        }
        assert!(!moved.exists());
        std::fs::rename(&away, moved).unwrap();
        place.put("T/short", "1".into()).await.unwrap();
    }
}

#[tokio::test]
async fn an_upload_cannot_be_finished_after_a_failed_part() {
    let objects = Simulated::default();
    let mut upload = Storage::simulated(&objects).upload("long");
    let part = Bytes::from(vec![0; MORE_THAN_A_PART]);
    upload.write(part.clone()).await.unwrap();
    objects.set(Condition::Failing);
    assert!(upload.write(part).await.is_err());
    objects.set(Condition::Working);
    assert!(upload.finish().await.is_err());
    assert!(objects.names().is_empty());
}

#[test]
fn a_wrong_location_is_refused() {
    for given in ["", "ftp://archive", "s3://", "s3://bucket/a/../b"] {
        assert!(Storage::open(given).is_err(), "{given}");
    }
}

#[test]
fn a_mistyped_url_is_no_folder() {
    for given in [
        "s3:/b/a",
        "S3:b",
        "s3//b",
        "s3;//b",
        "oss:/b",
        "arn:aws:s3:::b",
        "b.s3.amazonaws.com/a",
    ] {
        let error = Storage::open(given).unwrap_err().to_string();
        assert!(error.contains(&format!("write ./{given}")), "{error}");
    }
    for given in ["./s3:/b", "s3/b", "backup-12:00"] {
        Storage::open(given).unwrap();
    }
}

#[tokio::test]
async fn a_listing_follows_links_and_fails_at_a_broken_one() {
    let folder = tempfile::tempdir().unwrap();
    let path = |name| folder.path().join(name);
    let place = Storage::open(path("archive").to_str().unwrap()).unwrap();
    place.create().await.unwrap();
    place.put("T/one", "1".into()).await.unwrap();
    let before = place.list("").await.unwrap();
    for (old, new) in [("archive/T", "disk"), ("disk/one", "file")] {
        std::fs::rename(path(old), path(new)).unwrap();
        symlink(path(new), path(old)).unwrap();
    }
    symlink(path("archive"), path("disk/loop")).unwrap();
    assert_eq!(place.list("").await.unwrap(), before);
    std::fs::rename(path("disk"), path("unmounted")).unwrap();
    for inner in ["", "T"] {
        let error = place.list(inner).await.unwrap_err();
        assert!(!is_missing_or_damaged(&error) && error.to_string().contains("T leads nowhere"));
    }
}

#[tokio::test]
async fn the_pages_of_a_long_listing_have_each_object_once() {
    let folder = tempfile::tempdir().unwrap();
    // A page has 4096 objects, so the first one ends within a topic. `-` sorts before `/`, and `2` after it.
    for topic in ["T", "T-2", "T2"].map(|topic| folder.path().join(topic)) {
        std::fs::create_dir(&topic).unwrap();
        std::fs::write(topic.join("0"), "").unwrap();
        for number in 1..2100 {
            std::fs::hard_link(topic.join("0"), topic.join(number.to_string())).unwrap();
        }
    }
    let place = Storage::open(folder.path().to_str().unwrap()).unwrap();
    let paged: Vec<_> = place.objects().try_collect().await.unwrap();
    assert!(paged.len() == 6300 && paged == place.list("").await.unwrap());
}
