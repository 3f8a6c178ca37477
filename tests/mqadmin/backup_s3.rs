//! Backups and archives with a small S3 server that fails when the test says so.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::Command;
use std::sync::{Arc, mpsc};

use minimq_archive::{Reader, Segment, Storage, Topic};
use minimq_testkit::alone;
use parking_lot::Mutex;

use super::backup::{bodies, crc32, fill, is_refused, plain, start};
use super::support::{Lab, Run, WAIT, exit, finish, tool};

/// A secret that the server repeats in every refusal, and that the tool must not show.
const TOKEN: &str = "session-token";
const DENIED: Fault = Fault::Refuses(403, "AccessDenied");
const SLOW_DOWN: Fault = Fault::Refuses(503, "SlowDown");

enum Fault {
    Refuses(u16, &'static str),
    /// The request is done, and the connection breaks before the answer.
    LosesAnswer,
}

/// Gets the method and the key of a request, before it is served.
type Faults = dyn Fn(&str, &str) -> Option<Fault> + Send + Sync;

#[derive(Default)]
struct Bucket {
    objects: BTreeMap<String, Vec<u8>>,
    /// Methods and keys.
    requests: Vec<(String, String)>,
    faults: Option<Arc<Faults>>,
}

/// Serves the bucket `bucket`: GetObject, HeadObject, DeleteObject, PutObject with conditions, and ListObjectsV2.
struct S3 {
    endpoint: String,
    bucket: Arc<Mutex<Bucket>>,
}

impl S3 {
    fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let endpoint = format!("http://{}", listener.local_addr().unwrap());
        let bucket = Arc::<Mutex<Bucket>>::default();
        let served = bucket.clone();
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let bucket = served.clone();
                std::thread::spawn(move || serve(&stream, &bucket));
            }
        });
        Self { endpoint, bucket }
    }

    fn fails(&self, faults: impl Fn(&str, &str) -> Option<Fault> + Send + Sync + 'static) {
        self.bucket.lock().faults = Some(Arc::new(faults));
    }

    fn command(&self, line: &str) -> Command {
        let mut command = tool();
        command.env_clear().args(line.split(' ')).envs([
            ("AWS_ACCESS_KEY_ID", "key"),
            ("AWS_SECRET_ACCESS_KEY", "secret"),
            ("AWS_ALLOW_HTTP", "true"),
            ("AWS_ENDPOINT", &self.endpoint),
        ]);
        command
    }

    fn run(&self, line: &str) -> Run {
        finish(&mut self.command(line))
    }

    #[track_caller]
    fn ok(&self, line: &str) {
        let run = self.run(line);
        assert_eq!(run.status, 0, "{line}: {run:?}");
    }

    /// The keys of parts that requests of this method have named since the last call.
    fn take_parts_asked(&self, method: &str) -> Vec<String> {
        let requests = &mut self.bucket.lock().requests;
        let asked = requests.extract_if(.., |(asked, key)| asked == method && is_part(key));
        asked.map(|(_, key)| key).collect()
    }

    /// The messages of the topic `T` in a store that is restored from this place.
    fn restored(&self, place: &str) -> Vec<(i64, String)> {
        let folder = tempfile::tempdir().unwrap();
        self.ok(&format!(
            "restore {place} {}/broker-a",
            folder.path().display()
        ));
        bodies(&start(plain(), folder.path()), "T")
    }

    /// Runs a line, and `meanwhile` while its first upload of a key that `is_held` waits.
    fn run_held(&self, line: &str, is_held: fn(&str) -> bool, meanwhile: impl FnOnce()) -> Run {
        let (arrives, arrived) = mpsc::channel();
        let (release, released) = mpsc::channel::<()>();
        let first = Mutex::new(Some((arrives, released)));
        self.fails(move |method, key| {
            let (arrives, released) = first.lock().take_if(|_| method == "PUT" && is_held(key))?;
            arrives.send(()).unwrap();
            let _ = released.recv();
            None
        });
        let mut command = self.command(line);
        let slow = std::thread::spawn(move || finish(&mut command));
        arrived.recv_timeout(WAIT.0).unwrap();
        meanwhile();
        drop(release);
        slow.join().unwrap()
    }
}

fn is_part(key: &str) -> bool {
    key.contains("/log/")
}

fn percent_decoded(text: &str) -> String {
    let mut pieces = text.split('%');
    let mut bytes = pieces.next().unwrap().as_bytes().to_vec();
    for piece in pieces {
        bytes.push(u8::from_str_radix(&piece[..2], 16).unwrap());
        bytes.extend(piece[2..].bytes());
    }
    String::from_utf8(bytes).unwrap()
}

fn tag_of(bytes: &[u8]) -> String {
    format!("\"{}\"", crc32(bytes))
}

fn error(status: u16, code: &str) -> (u16, Vec<u8>) {
    let details =
        format!("<Message>Not with {TOKEN}.</Message><CanonicalRequest>{TOKEN}</CanonicalRequest>");
    (
        status,
        format!("<Error><Code>{code}</Code>{details}</Error>").into(),
    )
}

/// Answers one request.
fn serve(mut stream: &TcpStream, bucket: &Mutex<Bucket>) -> io::Result<()> {
    let mut reader = BufReader::new(stream);
    let lines = (&mut reader).lines().map_while(Result::ok);
    let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
    let Some([method, target, _]) = head
        .first()
        .and_then(|line| <[&str; 3]>::try_from(line.split(' ').collect::<Vec<_>>()).ok())
    else {
        return Ok(());
    };
    let header = |name: &str| {
        head.iter()
            .find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
    };
    let mut body = vec![0; header("content-length").map_or(0, |length| length.parse().unwrap())];
    reader.read_exact(&mut body)?;
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let (name, key) = path[1..].split_once('/').unwrap_or((&path[1..], ""));
    let key = percent_decoded(key);

    let faults = bucket.lock().faults.clone();
    let fault = faults.and_then(|faults| faults(method, &key));
    let mut bucket = bucket.lock();
    bucket.requests.push((method.to_owned(), key.clone()));
    let old = bucket.objects.get(&key).cloned();
    let mut tag = old.as_deref().map(tag_of);
    let is_unexpected = header("if-none-match").is_some() && old.is_some()
        || header("if-match").is_some_and(|wanted| Some(wanted) != tag.as_deref());
    let (status, body) = match (method, &fault) {
        (_, Some(Fault::Refuses(status, code))) => error(*status, code),
        _ if name != "bucket" => error(404, "NoSuchBucket"),
        ("PUT", _) if is_unexpected => error(412, "PreconditionFailed"),
        ("PUT", _) => {
            tag = Some(tag_of(&body));
            bucket.objects.insert(key, body);
            (200, Vec::new())
        }
        ("GET", _) if key.is_empty() => (200, listing(&bucket, query).into()),
        ("DELETE", _) => {
            bucket.objects.remove(&key);
            (204, Vec::new())
        }
        ("GET" | "HEAD", _) => old.map_or_else(|| error(404, "NoSuchKey"), |bytes| (200, bytes)),
        _ => error(403, "AccessDenied"),
    };
    drop(bucket);
    if matches!(fault, Some(Fault::LosesAnswer)) {
        return Ok(());
    }
    let head = format!(
        "HTTP/1.1 {status} Status\r\nConnection: close\r\nContent-Length: {}\r\nETag: {}\r\n\r\n",
        body.len(),
        tag.unwrap_or_default()
    );
    stream.write_all(&[head.into_bytes(), body].concat())
}

fn listing(bucket: &Bucket, query: &str) -> String {
    let prefix = query
        .split('&')
        .find_map(|pair| pair.strip_prefix("prefix="));
    let prefix = percent_decoded(prefix.unwrap());
    let objects = bucket
        .objects
        .iter()
        .filter(|(key, _)| key.starts_with(&prefix));
    let entries = objects.map(|(key, bytes)| {
        let size = bytes.len();
        format!(
            "<Contents><Key>{key}</Key><Size>{size}</Size><LastModified>2026-01-01T00:00:00Z</LastModified></Contents>"
        )
    });
    format!(
        "<ListBucketResult>{}</ListBucketResult>",
        entries.collect::<String>()
    )
}

/// A broker with one message in `T`.
fn lab_with(body: &str) -> (Lab, tempfile::TempDir) {
    let folder = tempfile::tempdir().unwrap();
    let lab = start(plain(), folder.path());
    lab.topic("T", 1);
    lab.send("T", body, "");
    (lab, folder)
}

fn backup_of(lab: &Lab, place: &str) -> String {
    format!("backup {place} -b {}", lab.broker(0))
}

#[test]
fn of_two_runs_at_once_the_one_that_ends_later_is_refused() {
    let (s3, (lab, _folder)) = (S3::start(), lab_with("first"));
    let backup = backup_of(&lab, "s3://bucket/a");
    // The first pair begins the backup, the others continue it.
    let is_manifest = |key: &str| key.ends_with("manifest");
    for is_held in [is_manifest, is_part, is_manifest] {
        lab.send("T", "before", "");
        let slow = s3.run_held(&backup, is_held, || {
            lab.send("T", "meanwhile", "");
            s3.ok(&backup);
        });
        is_refused(slow, "another run has written to s3://bucket/a");
    }
    let restored = s3.restored("s3://bucket/a");
    assert_eq!((restored.len(), restored), (7, bodies(&lab, "T")));
}

#[test]
fn a_run_at_another_broker_leaves_the_parts_of_the_run_that_counts() {
    let s3 = S3::start();
    let [(one, _one), (other, _other)] = ["one", "other"].map(lab_with);
    // The first parts of both are whole files of the log, and so have the same names.
    fill(&one, "T", 3);
    fill(&other, "T", 3);
    let is_first_part = |key: &str| key.contains(&format!("/log/{:020}-", 0));
    let slow = s3.run_held(&backup_of(&other, "s3://bucket/a"), is_first_part, || {
        s3.ok(&backup_of(&one, "s3://bucket/a"));
    });
    is_refused(slow, "another run");
    assert_eq!(s3.restored("s3://bucket/a"), bodies(&one, "T"));
}

#[test]
#[ignore = "a long scenario; .ci/run runs it"]
fn a_run_that_broke_off_is_continued_without_copying_its_parts_again() {
    let (s3, (lab, _folder)) = (S3::start(), lab_with("first"));
    fill(&lab, "T", 26);
    let backup = backup_of(&lab, "s3://bucket/a");
    let late = format!("a/log/{:020}", 20 * 65_536);
    s3.fails(move |_, key| (is_part(key) && *key > *late).then_some(DENIED));
    is_refused(s3.run(&backup), "s3:PutObject");
    is_refused(
        s3.run("restore s3://bucket/a none --dry-run"),
        "is no backup",
    );
    let stored = s3.bucket.lock().objects.clone();
    assert_eq!(stored.keys().filter(|key| is_part(key)).count(), 20);

    s3.fails(|_, _| None);
    s3.take_parts_asked("PUT");
    s3.ok(&backup);
    let written = s3.take_parts_asked("PUT");
    assert!(
        !written.iter().any(|key| stored.contains_key(key)),
        "{written:?}"
    );
    let compared = s3.take_parts_asked("GET");
    assert_eq!(compared.len(), 4, "only those after the 16 that were noted");
    assert_eq!(s3.restored("s3://bucket/a"), bodies(&lab, "T"));

    // What the first run has left is of no use for another log.
    s3.bucket.lock().objects = stored;
    let (other, _other) = lab_with("other");
    fill(&other, "T", 18);
    s3.ok(&backup_of(&other, "s3://bucket/a"));
    assert_eq!(s3.restored("s3://bucket/a"), bodies(&other, "T"));
}

#[test]
fn a_busy_server_and_lost_answers_are_waited_out() {
    let (s3, (lab, _folder)) = (S3::start(), lab_with("first"));
    let attempts = Mutex::new(BTreeMap::<String, usize>::new());
    s3.fails(move |method, key| {
        let mut attempts = attempts.lock();
        let attempt = attempts.entry(format!("{method} {key}")).or_default();
        *attempt += 1;
        match (method, *attempt) {
            ("PUT", 1) => Some(Fault::LosesAnswer),
            ("PUT", 2..=8) if is_part(key) => Some(SLOW_DOWN),
            ("GET", 1..=7) if key == "a/manifest" => Some(SLOW_DOWN),
            _ => None,
        }
    });
    s3.ok(&backup_of(&lab, "s3://bucket/a"));
    assert_eq!(s3.restored("s3://bucket/a"), bodies(&lab, "T"));
}

#[test]
fn a_path_names_its_keys_as_it_is_written_and_an_encoded_one_of_an_earlier_release_goes_on() {
    let (s3, (lab, _folder)) = (S3::start(), lab_with("first"));
    let (path, encoded) = ("München~2/50%#?", "M%C3%BCnchen%7E2/50%25%23%3F");
    let place = format!("s3://bucket/{path}");
    let assert_all_keys_below = |path: &str| {
        let objects = &s3.bucket.lock().objects;
        let is_below = |key: &String| key.starts_with(&format!("{path}/"));
        assert!(objects.keys().all(is_below), "{:?}", objects.keys());
    };
    s3.ok(&backup_of(&lab, &place));
    assert_all_keys_below(path);

    let objects = std::mem::take(&mut s3.bucket.lock().objects).into_iter();
    let moved = objects.map(|(key, bytes)| (key.replace(path, encoded), bytes));
    s3.bucket.lock().objects = moved.collect();
    lab.send("T", "second", "");
    s3.ok(&backup_of(&lab, &place));
    assert_all_keys_below(encoded);
    assert_eq!(s3.restored(&place), bodies(&lab, "T"));
    is_refused(
        s3.run(&backup_of(&lab, "s3://bucket/a/../b")),
        "no part `.` or `..`",
    );
}

#[test]
fn a_missing_bucket_and_unfit_settings_are_named() {
    let (s3, (lab, _folder)) = (S3::start(), lab_with("first"));
    for place in ["s3://bukcet/a", "s3://bukcet/ü"] {
        let backup = backup_of(&lab, place);
        let restore = format!("restore {place} none --dry-run");
        for line in [format!("{backup} --dry-run"), backup, restore] {
            is_refused(s3.run(&line), "the bucket bukcet does not exist");
        }
    }
    is_refused(
        s3.run(&backup_of(&lab, "s3://<bucket>/a")),
        "name of a bucket",
    );
    let backup = backup_of(&lab, "s3://bucket/a");
    for (variable, value) in [
        ("AWS_ENDPOINT", s3.endpoint.trim_start_matches("http://")),
        ("AWS_ACCESS_KEY_ID", "key\n"),
        ("AWS_TIMEOUT", "600"),
        ("AWS_REGION", "us-east-1\n"),
    ] {
        let run = finish(s3.command(&backup).env(variable, value));
        assert!(
            run.status == exit::USAGE && run.err.contains(variable),
            "{run:?}"
        );
    }

    s3.fails(|method, _| (method == "PUT").then_some(Fault::Refuses(501, "NotImplemented")));
    is_refused(s3.run(&backup), "AWS_CONDITIONAL_PUT=disabled");
    s3.fails(|_, _| None);
    let run = finish(s3.command(&backup).env("AWS_CONDITIONAL_PUT", "disabled"));
    assert_eq!(run.status, 0, "{run:?}");
}

#[test]
fn a_system_without_certificates_of_authorities_makes_backups() {
    let (s3, (lab, _folder)) = (S3::start(), lab_with("first"));
    let none = tempfile::tempdir().unwrap();
    let mut command = s3.command(&backup_of(&lab, "s3://bucket/a"));
    let run = finish(command.env("SSL_CERT_DIR", none.path()));
    assert_eq!(run.status, 0, "{run:?}");
}

#[test]
fn an_object_of_another_length_is_named() {
    let (s3, (lab, _folder)) = (S3::start(), lab_with("first"));
    s3.ok(&backup_of(&lab, "s3://bucket/a"));
    let part = s3.take_parts_asked("PUT").remove(0);
    s3.bucket
        .lock()
        .objects
        .insert(part.clone(), vec![0; 100_000]);
    is_refused(
        s3.run("restore s3://bucket/a none --dry-run"),
        &format!("{part} has 100000 bytes, more than"),
    );
}

#[test]
fn only_the_code_and_the_message_of_a_refusal_are_shown() {
    let s3 = S3::start();
    s3.fails(|_, _| Some(Fault::Refuses(403, "SignatureDoesNotMatch")));
    for line in ["restore s3://bucket/a none", "archive list s3://bucket/a"] {
        let run = finish(s3.command(line).env("AWS_SESSION_TOKEN", TOKEN));
        assert!(
            !run.err.contains("Canonical") && !run.err.contains(TOKEN),
            "{run:?}"
        );
        is_refused(run, "403 SignatureDoesNotMatch: Not with ******. Check");
    }
}

#[tokio::test]
async fn an_archive_deletes_single_objects_and_waits_for_aws_timeout() {
    let s3 = S3::start();
    s3.fails(|_, key| {
        if key.contains("Stalled") {
            loop {
                std::thread::park();
            }
        }
        None
    });
    if alone::passed_in_child_with(&[
        ("AWS_ACCESS_KEY_ID", "key"),
        ("AWS_SECRET_ACCESS_KEY", "secret"),
        ("AWS_ALLOW_HTTP", "true"),
        ("AWS_ENDPOINT", &s3.endpoint),
        ("AWS_ENDPOINT_URL_S3", &s3.endpoint),
        ("AWS_TIMEOUT", "10m"),
    ]) {
        return;
    }
    let place = Storage::open("s3://bucket/a").unwrap();
    place.put("one", "1".into()).await.unwrap();
    place.delete("one").await.unwrap();
    assert_eq!(place.list("").await.unwrap(), []);

    tokio::time::pause();
    let segments = &[Segment {
        length: 100,
        index_length: 50,
        ..Segment::default()
    }];
    let topic = Topic {
        name: "Stalled",
        segments,
    };
    let read = Reader::new(place, 1 << 20).block_from(topic, 0, 0).await;
    // The 10 minutes of `AWS_TIMEOUT`, and the reader's own 20 s.
    assert!(read.unwrap_err().to_string().contains("in 620s"));
}
