//! The tool on a terminal: colours, and questions before dangerous commands.

use std::io::{Read, Write};
use std::process::{Child, Stdio};

use rustix::fs::OFlags;
use rustix::process::{Pid, Signal, kill_process};
use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};
use rustix::termios::tcgetattr;

use minimq::Data;
use minimq_protocol::perm;

use super::support::{Lab, WAIT, bare, exit, runtime, tool};

/// Runs the tool on a terminal and types an answer. Returns its status and the whole output.
pub(crate) fn on_terminal(
    name_server: &str,
    line: &str,
    answer: &str,
    no_colour: bool,
) -> (i32, String) {
    let typed = |terminal: &mut std::fs::File, _: &Child| {
        terminal.write_all(answer.as_bytes()).unwrap();
    };
    answered_on_terminal(name_server, line, typed, no_colour)
}

/// The same with any answer. Checks that the tool restores the terminal's settings.
fn answered_on_terminal(
    name_server: &str,
    line: &str,
    answer: impl FnOnce(&mut std::fs::File, &Child),
    no_colour: bool,
) -> (i32, String) {
    let controller = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY).unwrap();
    grantpt(&controller).unwrap();
    unlockpt(&controller).unwrap();
    let name = ptsname(&controller, Vec::new()).unwrap();
    let side = || {
        let flags = OFlags::RDWR | OFlags::NOCTTY | OFlags::CLOEXEC;
        std::fs::File::from(rustix::fs::open(&name, flags, rustix::fs::Mode::empty()).unwrap())
    };
    let mut command = tool();
    command
        .args(line.split_whitespace())
        .args(["-n", name_server])
        .stdin(Stdio::from(side()))
        .stdout(Stdio::from(side()))
        .stderr(Stdio::from(side()))
        .env("TERM", "xterm")
        .env_remove("NO_COLOR");
    if no_colour {
        command.env("NO_COLOR", "1");
    }
    let modes = || tcgetattr(&controller).unwrap().local_modes;
    let before = modes();
    let mut child = command.spawn().unwrap();
    // The command holds the program's side of the terminal open, so the reads below would never end.
    drop(command);
    let mut terminal = std::fs::File::from(controller.try_clone().unwrap());
    let mut answer = Some(answer);
    let mut shown = Vec::new();
    let mut buffer = [0; 4096];
    // Reading returns an error when the last program has ended.
    while let Ok(count) = terminal.read(&mut buffer) {
        if count == 0 {
            break;
        }
        // Searching all output after each read would take quadratic time. The overlap finds a prompt that two reads
        // have split.
        let search_from = shown.len().saturating_sub(16);
        shown.extend_from_slice(&buffer[..count]);
        let recent = &shown[search_from..];
        // The answer is typed after the question, so that its echo does not mix with other output.
        let says = |text: &[u8]| recent.windows(text.len()).any(|part| part == text);
        let asked = says(b"[y/N]") || says(b"q: end");
        if let Some(answer) = answer.take_if(|_| asked) {
            answer(&mut terminal, &child);
        }
    }
    assert_eq!(modes(), before, "{line}");
    let status = child.wait().unwrap().code().unwrap_or(-1);
    (status, String::from_utf8_lossy(&shown).into_owned())
}

#[test]
fn a_dangerous_command_describes_its_effect_and_asks() {
    let lab = Lab::shared();
    lab.topic("Asked", 1);
    let exists = || lab.line("topicRoute -t Asked").status == 0;
    let line = "deleteTopic -c DefaultCluster -t Asked";
    for answer in ["n\n", "\n", "nonsense\n"] {
        let (status, shown) = on_terminal(lab.name_server(), line, answer, false);
        assert_eq!(status, exit::USAGE, "{shown}");
        assert!(
            shown.contains("This deletes the topic and all its queues (clusterName=DefaultCluster, topic=Asked). Go \
                            on? [y/N]"),
            "{shown}"
        );
        assert!(exists());
    }
    // There is no question in a dry run.
    let (status, shown) = on_terminal(lab.name_server(), &format!("{line} --dry-run"), "", false);
    assert!(
        status == 0 && shown.contains("Nothing was changed."),
        "{shown}"
    );
    let (status, shown) = on_terminal(lab.name_server(), line, "y\n", false);
    assert_eq!(status, 0, "{shown}");
    WAIT.until("the topic gone", || (!exists()).then_some(()));
    let (status, shown) = on_terminal(lab.name_server(), &format!("{line} --yes"), "", false);
    assert!(status == 0 && !shown.contains("Go on?"), "{shown}");
}

#[test]
fn every_dangerous_command_asks_and_does_nothing_after_no() {
    let lab = Lab::shared();
    for line in [
        "deleteTopic -c DefaultCluster -t AskedT",
        "deleteSubGroup -c DefaultCluster -g AskedCG",
        "resetOffsetByTime -g AskedCG -t AskedT -s now",
        "skipAccumulatedMessage -g AskedCG -t AskedT",
        "cloneGroupOffset -s AskedCG -d OtherCG -t AskedT",
        "cleanUnusedTopic -c DefaultCluster",
        "deleteExpiredCommitLog -c DefaultCluster",
        "wipeWritePerm -b broker-a",
        "deleteAclConfig -b broker-a -a AskedAK",
    ] {
        // There is no name server: the question comes before the first request.
        let (status, shown) = on_terminal("127.0.0.1:1", line, "n\n", false);
        assert_eq!(status, exit::USAGE, "{line}: {shown}");
        for part in ["This ", "Go on? [y/N]", "not done: ", "--yes", "--dry-run"] {
            assert!(shown.contains(part), "{line}: {part}: {shown}");
        }
        // After the answer yes, the command continues and finds no name server.
        let (status, shown) = on_terminal("127.0.0.1:1", line, "y\n", false);
        assert_eq!(status, exit::UNREACHED, "{line}: {shown}");
        let run = lab.line(&format!("{line} --dry-run"));
        assert!(
            [0, exit::NOT_FOUND].contains(&run.status),
            "{line}: {run:?}"
        );
        assert!(!run.out.contains("success"), "{line}: {run:?}");
    }
    // The dry run has not changed any permission.
    let routes = lab.json("topicRoute -t TBW102");
    let queues = routes["queueDatas"].as_array().unwrap();
    assert!(
        queues
            .iter()
            .all(|queue| queue["perm"].as_i64().unwrap() & i64::from(perm::WRITE) != 0),
        "{routes}"
    );
}

#[test]
fn a_bar_shows_the_progress_of_a_store_check() {
    let folder = tempfile::tempdir().unwrap();
    let builder = crate::cluster_builder().data(Data::Folder(folder.path().to_owned()));
    let cluster = runtime().block_on(builder.start()).unwrap();
    let lab = Lab { cluster };
    lab.topic("Barred", 1);
    lab.send("Barred", "hello", "-b broker-a -i 0");
    lab.stored("Barred", 1);
    drop(lab);
    let store = folder.path().join("broker-a");
    for command in ["storeVerify", "storeDump"] {
        let line = format!("{command} {}", store.display());
        let (status, shown) = on_terminal("127.0.0.1:1", &line, "", false);
        assert_eq!(status, 0, "{shown}");
        assert!(
            shown.contains("% ") && shown.contains(" left"),
            "{command}: {shown:?}"
        );
        // The bar is removed at the end. Without a terminal there is none.
        let run = bare(&line);
        assert_eq!((run.status, run.err.as_str()), (0, ""), "{run:?}");
        assert!(!run.out.contains(" left\r"), "{run:?}");
    }
}

#[test]
fn top_runs_until_q_is_typed() {
    let lab = Lab::shared();
    let (status, shown) = on_terminal(lab.name_server(), "top --interval 0.1", "xq", false);
    assert!(status == 0 && shown.contains("Broker"), "{shown}");
    // Typed keys are not shown.
    assert!(!shown.contains("xq"), "{shown}");
}

#[test]
fn a_signal_ends_top_and_the_terminal_is_restored() {
    let lab = Lab::shared();
    for signal in [Signal::INT, Signal::TERM, Signal::HUP, Signal::QUIT] {
        let end = |_: &mut std::fs::File, child: &Child| {
            kill_process(Pid::from_child(child), signal).unwrap();
        };
        let line = "top --interval 0.1";
        let (status, shown) = answered_on_terminal(lab.name_server(), line, end, false);
        assert_eq!(status, 0, "{signal:?}: {shown}");
    }
}

#[test]
fn colours_are_used_on_a_terminal_unless_disabled() {
    let lab = Lab::shared();
    let (status, shown) = on_terminal(lab.name_server(), "clusterList", "", false);
    assert!(
        status == 0 && shown.contains("\x1b[1m#Cluster Name"),
        "{shown}"
    );
    let (status, shown) = on_terminal(lab.name_server(), "clusterList", "", true);
    assert!(status == 0 && !shown.contains('\x1b'), "{shown}");
}
