//! The pages in Chromium, driven by ChromeDriver: `cargo test --workspace --test programs console:: --
//! --ignored`. Debian has both in `chromium` and `chromium-driver`. With `MINIMQ_SCREENSHOTS=DIR` a screenshot of every
//! page is saved there.

use std::process::Command;
use std::time::{Duration, Instant};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use minimq_client::Message;
use minimq_testkit::Program;
use minimq_testkit::wait::Within;

use super::message_search::traced;
use super::pages::{away, link};
use super::scene::{Console, HOSTILE, LONG_PATIENCE, Scene, ask, crowd, form};

const WAIT: Within = Within(LONG_PATIENCE);
/// What the driver says when the page is replaced during a command.
const INTERRUPTIONS: [&str; 2] = ["no such execution context", "by navigation"];
/// Keys in the notation of the WebDriver protocol.
const TAB: &str = "\u{e004}";
const ENTER: &str = "\u{e007}";
/// More presses of the Tab key than any page needs.
const MOST_TABS: usize = 200;
/// Records which elements get the focus, focuses the first control, and returns the number of controls.
const WATCH_FOCUS: &str = "
    const controls = [...document.querySelectorAll(
        'a[href], button, input:not([type=hidden]), textarea, select, [tabindex=\"0\"]')];
    window.seen = [];
    document.addEventListener('focusin', ({ target }) => {
        const style = getComputedStyle(target), [box] = target.getClientRects();
        seen.push({
            place: controls.indexOf(target), what: target.outerHTML.slice(0, 99), left: box.left,
            top: box.top + scrollY, bottom: box.bottom + scrollY,
            isShown: style.outlineStyle != 'none' && parseFloat(style.outlineWidth) >= 2 \
                && box.left >= 0 && box.width > 0,
        });
    });
    document.activeElement.blur();
    controls[0].focus();
    return controls.length;
";
/// Most rows of a table, however many topics and groups there are.
const MOST_ROWS: u64 = 50;

pub(super) struct Browser {
    _driver: Program,
    address: String,
    session: String,
    console: String,
    _profile: tempfile::TempDir,
}

impl Browser {
    pub(super) async fn open(console: &str) -> Self {
        // Debian has it in the package chromium-driver.
        let mut command = Command::new("chromedriver");
        // With port 0 it takes one that is free for IPv6, and ends if that is in use for IPv4.
        let port = minimq_testkit::ports::free(1);
        command.arg(format!("--port={port}"));
        let mut driver = Program::spawn(command);
        driver.wait_for_line("successfully on port ");
        let profile = tempfile::tempdir().unwrap();
        let mut arguments = vec![
            "--headless=new".to_owned(),
            "--disable-gpu".to_owned(),
            "--disable-quic".to_owned(),
            "--no-first-run".to_owned(),
            "--disable-background-networking".to_owned(),
            "--disable-component-update".to_owned(),
            "--disable-sync".to_owned(),
            format!("--user-data-dir={}", profile.path().display()),
        ];
        // Chromium does not start as root without this option.
        if rustix::process::geteuid().is_root() {
            arguments.push("--no-sandbox".to_owned());
        }
        let mut browser = Self {
            _driver: driver,
            address: format!("127.0.0.1:{port}"),
            session: String::new(),
            console: console.to_owned(),
            _profile: profile,
        };
        let wanted = json!({ "capabilities": { "alwaysMatch": {
            "browserName": "chrome",
            "goog:chromeOptions": { "args": arguments },
            "goog:loggingPrefs": { "browser": "ALL" },
        } } });
        let opened = browser.call("POST", "", &wanted).await;
        browser.session = format!("/{}", opened["sessionId"].as_str().unwrap());
        browser
    }

    async fn call(&self, method: &str, path: &str, body: &Value) -> Value {
        let request = format!("{method} /session{}{path}", self.session);
        let text = match method {
            "POST" => body.to_string(),
            _ => String::new(),
        };
        let begin = Instant::now();
        let answer = loop {
            let answer = ask(&self.address, &request, &[], &text).await;
            // The driver gives up on a command when pages that reload themselves interrupt it. Keys are never pressed
            // twice.
            let is_interrupted = answer.status != 200
                && INTERRUPTIONS
                    .iter()
                    .any(|words| answer.body.contains(words));
            if !is_interrupted || path == "/actions" || begin.elapsed() > LONG_PATIENCE {
                break answer;
            }
        };
        assert_eq!(answer.status, 200, "{path} {body}: {}", answer.body);
        let mut value: Value = serde_json::from_str(&answer.body).unwrap();
        value["value"].take()
    }

    async fn post(&self, path: &str, body: Value) -> Value {
        self.call("POST", path, &body).await
    }

    /// Sends an `Emulation` command of the Chrome DevTools protocol.
    async fn emulate(&self, command: &str, parameters: Value) {
        let body = json!({ "cmd": format!("Emulation.{command}"), "params": parameters });
        self.post("/goog/cdp/execute", body).await;
    }

    pub(super) async fn script(&self, text: &str) -> Value {
        let body = json!({ "script": text, "args": [] });
        self.post("/execute/sync", body).await
    }

    pub(super) async fn go(&self, target: &str) {
        let url = format!("http://{}{target}", self.console);
        self.post("/url", json!({ "url": url })).await;
    }

    async fn keys(&self, keys: &str) {
        let press =
            |key: char| ["keyDown", "keyUp"].map(|kind| json!({ "type": kind, "value": key }));
        let strokes: Vec<Value> = keys.chars().flat_map(press).collect();
        let keyboard = json!({ "type": "key", "id": "keyboard", "actions": strokes });
        self.post("/actions", json!({ "actions": [keyboard] }))
            .await;
    }

    /// Types into the field that gets the focus by itself. That happens when the page is drawn, which may be after it
    /// has its text.
    async fn fill(&self, text: &str) {
        let has_focus = "return document.activeElement.matches('input, textarea')";
        WAIT.until_async("a field has the focus", async || {
            self.script(has_focus).await == json!(true)
        })
        .await;
        self.keys(text).await;
    }

    /// Moves the focus to this element with the Tab key, and presses Enter.
    pub(super) async fn press(&self, css: &str) {
        self.reach(css).await;
        self.keys(ENTER).await;
    }

    async fn reach(&self, css: &str) {
        let has_focus = format!("return document.activeElement.matches({})", json!(css));
        for _ in 0..MOST_TABS {
            if self.script(&has_focus).await == json!(true) {
                return;
            }
            self.keys(TAB).await;
        }
        panic!("the Tab key does not lead to {css}: {}", self.text().await);
    }

    /// Checks that the Tab key reaches every link, button and field from top to bottom, and that each visibly has the
    /// focus.
    async fn assert_tab_order(&self, name: &str) {
        let count = self.script(WATCH_FOCUS).await.as_u64().unwrap() as usize;
        self.keys(&TAB.repeat(count - 1)).await;
        let seen = self.script("return seen").await;
        let seen = seen.as_array().unwrap();
        assert_eq!(seen.len(), count, "{name}: {seen:?}");
        for (place, one) in seen.iter().enumerate() {
            assert_eq!(one["place"], json!(place), "{name}: {one}");
            assert_eq!(one["isShown"], json!(true), "{name}: {one}");
        }
        for pair in seen.windows(2) {
            let [before, after] = pair else { continue };
            let side = |one: &Value, side: &str| one[side].as_f64().unwrap();
            let is_below = side(after, "top") >= side(before, "bottom") - 1.0;
            let is_beside = side(after, "bottom") > side(before, "top")
                && side(after, "left") >= side(before, "left");
            assert!(
                is_below || is_beside,
                "{name}: {before} comes before {after}"
            );
        }
    }

    async fn text(&self) -> String {
        let text = self.script("return document.body?.innerText ?? ''").await;
        text.as_str().unwrap().to_owned()
    }

    /// Waits until the page shows this text: a click may return before the next page is there.
    pub(super) async fn sees(&self, text: &str) {
        let found = WAIT.attempt_async(async || self.text().await.contains(text));
        assert!(found.await.is_some(), "no {text}: {}", self.text().await);
    }

    /// Loads a page until it shows this text.
    pub(super) async fn until(&self, target: &str, text: &str) {
        let found = WAIT.attempt_async(async || {
            self.go(target).await;
            self.text().await.contains(text)
        });
        assert!(
            found.await.is_some(),
            "{target} lacks {text}: {}",
            self.text().await
        );
    }

    /// Checks the page: no foreign script has run, the browser has logged no error, nothing is wider than the window,
    /// and no list is too long.
    async fn assert_page_is_sound(&self, name: &str) {
        let title = self.script("return document.title").await;
        assert!(
            title.as_str().unwrap().ends_with("mini-MQ"),
            "{name}: {title}"
        );
        let log = self.post("/se/log", json!({ "type": "browser" })).await;
        let errors = log.as_array().unwrap().iter().filter(|entry| {
            // The browser logs every answer whose status is not 200. That is not an error of the page.
            !entry["message"]
                .as_str()
                .unwrap()
                .contains("the server responded with")
        });
        assert_eq!(errors.count(), 0, "{name}: {log}");
        let wide =
            "return document.documentElement.scrollWidth - document.documentElement.clientWidth";
        assert_eq!(self.script(wide).await, json!(0), "{name} is too wide");
        let rows = "return Math.max(0, ...[...document.querySelectorAll('tbody, ul')].map(list => \
                    list.children.length))";
        let rows = self.script(rows).await.as_u64().unwrap();
        assert!(rows <= MOST_ROWS, "{name} has {rows} rows");
        if let Ok(folder) = std::env::var("MINIMQ_SCREENSHOTS") {
            let whole = json!({ "cmd": "Page.captureScreenshot", "params": { "captureBeyondViewport": true } });
            let picture = self.post("/goog/cdp/execute", whole).await;
            let picture = STANDARD.decode(picture["data"].as_str().unwrap()).unwrap();
            std::fs::write(format!("{folder}/{name}.png"), picture).unwrap();
        }
    }

    /// Checks pages, given by name and address, in wide and narrow windows, light and dark colours, and with the Tab
    /// key.
    pub(super) async fn look_at(&self, pages: &[(&str, &str)]) {
        for (kind, width, scheme, checks_tab_order) in [
            ("wide", 1280, "light", true),
            ("wide-dark", 1280, "dark", false),
            ("narrow-light", 400, "light", false),
            ("narrow", 400, "dark", true),
        ] {
            self.size(width, 900).await;
            let scheme =
                json!({ "features": [{ "name": "prefers-color-scheme", "value": scheme }] });
            self.emulate("setEmulatedMedia", scheme).await;
            for (name, target) in pages {
                let name = format!("{name}-{kind}");
                self.go(target).await;
                // While the diagnosis runs, the page reloads itself.
                let is_still = "return document.readyState == 'complete' && \
                                !document.querySelector('meta[http-equiv]')";
                WAIT.until_async(&name, async || self.script(is_still).await == json!(true))
                    .await;
                self.assert_page_is_sound(&name).await;
                if checks_tab_order {
                    self.assert_tab_order(&name).await;
                }
            }
        }
    }

    async fn size(&self, width: u32, height: u32) {
        let size =
            json!({ "width": width, "height": height, "deviceScaleFactor": 1, "mobile": false });
        self.emulate("setDeviceMetricsOverride", size).await;
    }

    /// Ends the browser, which would otherwise outlive its driver.
    pub(super) async fn close(self) {
        self.call("DELETE", "", &Value::Null).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Chromium and ChromeDriver; .ci/run full runs it"]
async fn every_page_is_complete_in_all_widths_and_colours() {
    let scene = Scene::start().await;
    scene.console.until("/group?name=shipping", "<svg").await;
    let _ghost = away(&scene.cluster, HOSTILE).await;
    let browser = Browser::open(&scene.console.address).await;
    browser.until("/", "AWAY").await;
    browser.until("/", "shipping").await;
    browser.until("/diagnosis", "group without consumers").await;
    browser.go("/messages?topic=Orders&key=hostile").await;
    let hostile = "return document.querySelector('td a').getAttribute('href')";
    let hostile = browser.script(hostile).await.as_str().unwrap().to_owned();
    let pages = [
        ("cluster", "/"),
        ("replication", "/replication"),
        ("topics", "/topics"),
        ("topic", "/topic?name=Orders"),
        ("messages", "/messages?topic=Orders"),
        ("message", &hostile),
        ("groups", "/groups"),
        ("group", "/group?name=shipping"),
        ("members", "/group?name=billing"),
        ("dead-letters", "/dead-letters"),
        ("filters", "/filters"),
        ("diagnosis", "/diagnosis"),
        ("create-topic", "/create-topic"),
        (
            "reset-group",
            "/reset-group?group=shipping&topic=Orders&time=beginning",
        ),
        (
            "no-topic",
            &format!("/topic?{}", form(&[("name", HOSTILE)])),
        ),
    ];
    browser.look_at(&pages).await;

    browser.go("/topic?name=Orders").await;
    let differ = "
        const [edit, remove] = ['edit', 'delete'].map(name => document.querySelector(`a[href^='/${name}']`));
        return [getComputedStyle(edit).color != getComputedStyle(remove).color,
            getComputedStyle(edit, '::before').content != getComputedStyle(remove, '::before').content];
    ";
    assert_eq!(
        browser.script(differ).await,
        json!([true, true]),
        "a destructive button has a colour and a sign of its own"
    );
    browser.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Chromium and ChromeDriver"]
async fn every_page_is_complete_with_a_thousand_topics_and_groups() {
    let cluster = crowd().await;
    let console = Console::for_crowd(cluster.name_server());
    // The browser starts afterwards, so that it does not compete with the diagnosis for the processor.
    console
        .diagnosed("group without consumers, 1,000 times")
        .await;
    console.until("/", "<svg").await;
    let browser = Browser::open(&console.address).await;
    let message = console.page("/messages?topic=Everything").await;
    let message = link(&message, "/message?topic=Everything");
    let pages = [
        ("many-cluster", "/"),
        ("many-replication", "/replication"),
        ("many-topics", "/topics"),
        ("many-groups-of-a-topic", "/topic?name=Everything"),
        ("many-tracks", &message),
        ("many-groups", "/groups"),
        ("many-topics-of-a-group", "/group?name=everybody"),
        ("many-dead-letters", "/dead-letters"),
        ("many-findings", "/diagnosis"),
        ("many-alike", "/diagnosis?kind=group+without+consumers"),
        ("many-receivers", "/send-message?topic=Everything&body=x"),
    ];
    browser.look_at(&pages).await;
    browser.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Chromium and ChromeDriver"]
async fn every_action_is_done_with_the_keyboard_alone() {
    let scene = Scene::start().await;
    let browser = Browser::open(&scene.console.address).await;
    browser.go("/").await;
    browser.press("nav a[href='/topics']").await;
    browser.sees("Create a topic").await;
    browser.press("a[href='/create-topic']").await;
    browser.sees("Queues at each master").await;
    // The first field has the focus.
    browser.fill("Typed").await;
    browser.keys(ENTER).await;
    browser
        .sees("Topic Typed will be created with 8 queues")
        .await;
    browser.press("button.main").await;
    browser.sees("Done.").await;
    browser.until("/topics", "Typed").await;

    browser.press("a[href$='name=Typed']").await;
    browser.sees("Show messages").await;
    browser.press("a[href^='/send-message']").await;
    browser.sees("Tag").await;
    browser.fill(HOSTILE).await;
    browser.press("button.main").await;
    browser.sees("will be sent to topic Typed").await;
    browser.assert_page_is_sound("send-message").await;
    browser.press("button.main").await;
    browser.sees("The message was sent to topic Typed.").await;
    browser.assert_page_is_sound("sent").await;
    browser.until("/messages?topic=Typed", HOSTILE).await;

    browser.go("/group?name=shipping").await;
    browser.press("a[href$='manage=on']").await;
    browser.sees("Skip all").await;
    browser.press("a[href^='/skip-messages']").await;
    browser.sees("41 messages that it has not consumed").await;
    browser.press("button.main").await;
    browser.sees("Done.").await;
    browser.go("/group?name=shipping&manage=on").await;
    browser.press("a[href^='/reset-group']").await;
    browser.sees("Continue with messages stored since").await;
    browser.fill("someday").await;
    browser.keys(ENTER).await;
    // The form still has the entered text.
    browser.sees("is not a time").await;
    browser.reach("[name=time]").await;
    browser.script("document.activeElement.select()").await;
    browser.keys("beginning").await;
    browser.keys(ENTER).await;
    browser.sees("receive 41 messages again").await;
    browser.press("button.main").await;
    browser.sees("Done.").await;

    browser.go("/dead-letters").await;
    browser.press("td a").await;
    browser.sees("Stored before").await;
    browser.press("td a").await;
    browser.sees("Broker's id").await;
    browser.press("a[href^='/send-again']").await;
    browser.sees("once more").await;
    browser.press("button.main").await;
    browser.sees("Done.").await;
    browser.assert_page_is_sound("sent-again").await;
    browser.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Chromium and ChromeDriver"]
async fn the_pages_of_messages_and_settings_draw_markup_as_text() {
    let scene = Scene::start().await;
    let producer = scene.client.producer("writers").build().await.unwrap();
    let marked = |body: Vec<u8>| {
        let message = Message::new("Orders", body).tag(HOSTILE).key("<i>key</i>");
        message.property("<b>name</b>", HOSTILE)
    };
    let address = async |message| {
        let sent = producer.send(message).await.unwrap();
        format!("/message?topic=Orders&id={}", sent.offset_id)
    };
    let json = json!({ HOSTILE: [HOSTILE, 1.5] }).to_string();
    let json = address(marked(json.into())).await;
    let binary = address(marked([b"\0\xff", HOSTILE.as_bytes()].concat())).await;
    address(marked(Vec::from(HOSTILE)).deliver_after(Duration::from_secs(3600))).await;
    scene.console.until("/timers?topic=Orders", "Recall").await;
    let trace = traced(&scene).await;
    let with = |path: &str, names: &[&str]| {
        let fields = Vec::from_iter(names.iter().map(|name| (*name, HOSTILE)));
        format!("{path}&{}", form(&fields))
    };
    let all = [
        "text", "tag", "sql", "key", "id", "since", "before", "limit",
    ];
    let edit = "/edit-topic?topic=Orders&cluster=DefaultCluster";
    // Each page with a text that it must draw.
    let pages = [
        ("search", with("/messages?topic=Orders", &["tag"]), HOSTILE),
        (
            "search-wrong",
            with("/messages?topic=Orders", &all),
            HOSTILE,
        ),
        (
            "search-limit",
            "/messages?topic=Orders&text=none&limit=1".to_owned(),
            "stopped at its limit",
        ),
        ("find", "/find?key=%3Ci%3Ekey%3C/i%3E".to_owned(), HOSTILE),
        ("json", json, "\",\n    1.5\n  ]"),
        ("hex", binary, "000000  00 ff 22 27"),
        ("trace", trace, "consumed, attempt 1"),
        ("no-trace", with("/trace?topic=Orders", &["id"]), HOSTILE),
        ("timers", "/timers?topic=Orders".to_owned(), HOSTILE),
        (
            "no-timers",
            with("/timers?topic=Orders", &["key"]),
            "No timed message",
        ),
        (
            "topics-by-lag",
            "/topics?sort=lag".to_owned(),
            "Largest lag",
        ),
        (
            "edit-topic",
            with(edit, &["writeQueueNums", "perm"]),
            HOSTILE,
        ),
        (
            "edit-topic-asked",
            format!("{edit}&readQueueNums=2&perm=4"),
            "read only",
        ),
        (
            "edit-group",
            "/edit-group?group=shipping".to_owned(),
            "(now 16)",
        ),
        (
            "delete-topic",
            "/delete-topic?topic=Orders&cluster=DefaultCluster".to_owned(),
            "43 messages",
        ),
        (
            "delete-group",
            "/delete-group?group=audit&cluster=DefaultCluster".to_owned(),
            "It has 1 member",
        ),
        (
            "delete-no-group",
            with("/delete-group?", &["group"]),
            HOSTILE,
        ),
    ];
    let browser = Browser::open(&scene.console.address).await;
    let foreign = "return document.querySelectorAll('main :is(script, img, i)').length";
    for (name, target, text) in &pages {
        browser.until(target, text).await;
        assert_eq!(browser.script(foreign).await, json!(0), "{name}");
    }
    let pages = pages.each_ref().map(|(name, target, _)| (*name, &**target));
    browser.look_at(&pages).await;

    browser
        .go(&with("/tail?topic=Orders", &["tag", "text"]))
        .await;
    browser.sees(HOSTILE).await;
    address(marked(format!("just now {HOSTILE}").into())).await;
    browser.sees("just now").await;
    browser.assert_page_is_sound("tail-narrow").await;
    browser.size(1280, 900).await;
    browser.assert_page_is_sound("tail-wide").await;
    // The browser takes the steps of a search by itself.
    browser
        .go("/messages?topic=Orders&text=absent&limit=20")
        .await;
    browser.sees("stopped at its limit").await;
    browser.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Chromium and ChromeDriver"]
async fn the_line_of_a_plot_is_drawn_where_its_scale_says() {
    let scene = Scene::start().await;
    let browser = Browser::open(&scene.console.address).await;
    browser.until("/group?name=shipping", "peak 41").await;
    let read_off = "
        const middle = element => { const box = element.getBoundingClientRect(); return (box.top + box.bottom) / 2; };
        const [top, , zero] = document.querySelectorAll('.axis span');
        const line = middle(document.querySelector('.plot path'));
        return Math.round(top.innerText * (middle(zero) - line) / (middle(zero) - middle(top)));
    ";
    for width in [1280, 400] {
        browser.size(width, 900).await;
        assert_eq!(browser.script(read_off).await, json!(41), "{width}");
    }
    browser.close().await;
}

#[cfg(feature = "proxy")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Chromium and ChromeDriver"]
async fn a_web_page_can_neither_send_nor_receive_over_http() {
    let builder = crate::cluster_builder().filter_servers(0);
    let cluster = builder.start().await.unwrap();
    let proxy = cluster.proxy().unwrap();
    let send = ask(proxy, "POST /v1/topics/T/messages", &[], "secret").await;
    assert_eq!(send.status, 200, "{send:?}");
    // A page under the name `localhost` is foreign to `127.0.0.1`. One under the proxy's own address is what DNS
    // rebinding achieves. Any document of that host can run the script.
    let attack = format!(
        "const topic = 'http://{proxy}/v1/topics/T', receive = topic + '/groups/G/receive?invisible=1h';
        const read = (url, options) => fetch(url, options).then(answer => answer.text(), () => 'blocked');
        const frame = Object.assign(document.createElement('iframe'), {{ name: 'frame' }});
        const form = Object.assign(document.createElement('form'),
            {{ method: 'post', action: topic + '/messages', target: 'frame', innerHTML: '<input name=evil>' }});
        document.body.append(frame, form);
        const submitted = new Promise(done => frame.onload = () => done('submitted'));
        form.submit();
        return Promise.all([submitted, read(receive), ...['cors', 'no-cors'].flatMap(mode => [
            read(topic + '/messages', {{ method: 'POST', body: 'evil', mode, referrerPolicy: 'no-referrer' }}),
            read(receive, {{ method: 'POST', mode }}),
        ])]);"
    );
    // A foreign page can read no answer. A page of the same origin reads the refusals of its four `fetch` POSTs.
    for (host, refusals_read) in [
        (proxy.replace("127.0.0.1", "localhost"), 0),
        (proxy.to_owned(), 4),
    ] {
        let browser = Browser::open(&host).await;
        browser.go("/v1/openapi.json").await;
        let read = browser.script(&attack).await.to_string();
        assert!(!read.contains("secret"), "{read}");
        assert_eq!(read.matches("Origin").count(), refusals_read, "{read}");
        browser.call("DELETE", "", &Value::Null).await;
    }
    let left = ask(proxy, "POST /v1/topics/T/groups/G/receive?max=32", &[], "").await;
    let left: Value = serde_json::from_str(&left.body).unwrap();
    assert_eq!(left["messages"].as_array().unwrap().len(), 1, "{left}");
    assert_eq!(left["messages"][0]["body"], "secret");
}
