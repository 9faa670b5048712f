//! What is special about a directory: leftovers, races, and paths that cannot be used.

use std::fs::{self, File};
use std::time::{Duration, SystemTime};

use millrace_backup::{Bucket as _, BucketError};

use crate::directory::Directory;

#[tokio::test]
async fn leftovers_of_a_killed_write_are_not_listed_and_go_when_they_are_old() {
    let root = tempfile::tempdir().unwrap();
    let bucket = Directory::new(root.path().to_owned());
    let partial = root.path().join(".partial");
    fs::create_dir_all(&partial).unwrap();
    fs::create_dir_all(root.path().join("cluster/backups/empty")).unwrap();
    File::create(partial.join("in-work")).unwrap();
    let old = File::create(partial.join("killed")).unwrap();
    old.set_modified(SystemTime::now() - Duration::from_hours(1))
        .unwrap();
    assert_eq!(bucket.list("").await, Ok(Vec::new()));
    assert_eq!(bucket.directories("").await, Ok(Vec::new()));

    bucket.put("next", Vec::new()).await.unwrap();
    let left = fs::read_dir(partial)
        .unwrap()
        .map(|it| it.unwrap().file_name());
    assert_eq!(left.collect::<Vec<_>>(), ["in-work"]);
}

#[tokio::test]
async fn a_write_that_fails_leaves_nothing() {
    let root = tempfile::tempdir().unwrap();
    let bucket = Directory::new(root.path().to_owned());
    bucket.put("file", Vec::new()).await.unwrap();
    let failed = bucket
        .put("file/below", vec!["x".into()])
        .await
        .unwrap_err();
    assert!(failed.to_string().contains("file/below"), "{failed}");
    assert_eq!(
        fs::read_dir(root.path().join(".partial")).unwrap().count(),
        0
    );
}

#[tokio::test]
async fn writes_go_on_while_deletes_remove_their_empty_directory() {
    let root = tempfile::tempdir().unwrap();
    let bucket = Directory::new(root.path().to_owned());
    let churn = async |key| {
        for _ in 0..10 {
            bucket.put(key, Vec::new()).await.unwrap();
            assert!(
                bucket
                    .list("")
                    .await
                    .unwrap()
                    .iter()
                    .any(|it| it.key == key)
            );
            bucket.delete(key).await.unwrap();
        }
    };
    futures::join!(churn("a/b/1"), churn("a/b/2"), churn("a/b/3"));
    assert!(!root.path().join("a").exists());
}

#[tokio::test]
async fn a_missing_directory_is_named_and_is_not_taken_for_an_empty_one() {
    let parent = tempfile::tempdir().unwrap();
    let volume = parent.path().join("volume");
    let bucket = Directory::new(volume.join("backups"));
    let missing = |below| {
        let text = format!("the directory {}{below} does not exist", volume.display());
        BucketError::Refused(text)
    };
    assert_eq!(bucket.put("a", Vec::new()).await, Err(missing("")));
    assert_eq!(bucket.list("").await, Err(missing("/backups")));
    assert_eq!(bucket.get("a", None).await, Err(missing("/backups")));
    assert!(!volume.exists());
}
