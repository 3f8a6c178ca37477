//! The ways to set a broker key, on a laptop (plain `minimq`) and on nodes.

use super::*;

const ALL: [usize; 3] = [0, 1, 2];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Deployment {
    Laptop,
    Nodes,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Way {
    File,
    Variable,
    Option,
    BrokerAlter,
    ClusterAlter,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Event {
    Restart,
    Replacement,
    Restore,
}

/// Each way sets its key to 168. The last column is what `broker describe` says of it.
const WAYS: [(Way, &str, &str); 5] = [
    (Way::File, "transactionCheckMax", "broker.conf:1"),
    (Way::Variable, "maxTopics", "environment MINIMQ_MAXTOPICS"),
    (Way::Option, "maxGroups", "command line"),
    (Way::BrokerAlter, "maxQueueLocks", "broker alter"),
    (Way::ClusterAlter, "fileReservedTime", "cluster alter"),
];

impl Machines {
    fn laptop_command(&self, options: &str) -> Command {
        self.minimq(&format!(
            "--data data-0 --port {} --no-console --no-proxy --filter-servers 0 {options}",
            self.ports[0]
        ))
    }

    fn launch(&mut self, commands: Vec<Command>) {
        self.running = commands
            .into_iter()
            .map(Program::spawn)
            .enumerate()
            .collect();
        self.running
            .values_mut()
            .for_each(|program| drop(program.wait_for_line(READY)));
    }

    fn deploy(&mut self, deployment: Deployment) {
        // The cluster's key has to override this option.
        let options = "--set maxGroups=168 --set fileReservedTime=100";
        let mut commands = match deployment {
            Deployment::Laptop => vec![self.laptop_command(&format!(
                "--catalog --config broker.conf {SMALL} {SMALL_LOG} {options}"
            ))],
            Deployment::Nodes => ALL
                .map(|machine| self.command(machine, &ALL, &format!("--insecure {options}")))
                .into(),
        };
        for command in &mut commands {
            command.env("MINIMQ_MAXTOPICS", "168");
        }
        self.launch(commands);
    }

    #[track_caller]
    fn unsigned(&self, line: &str) -> String {
        let run = self.run_bare(line);
        assert_eq!(run.status, 0, "{line}: {run:?}");
        run.out
    }

    /// The value of each key at the first broker.
    fn first_broker_keys(&self) -> serde_json::Value {
        let broker = self.broker(0);
        let answer = self.unsigned(&format!("getBrokerConfig -b {broker} -o json"));
        serde_json::from_str::<serde_json::Value>(&answer).unwrap()[broker].take()
    }

    fn undergo(&mut self, event: Event, deployment: Deployment) {
        match (event, deployment) {
            (Event::Restart, _) => {
                self.node(0).stop();
                self.start_again(0);
            }
            (Event::Replacement, Deployment::Nodes) => {
                self.node(0).stop();
                std::fs::remove_dir_all(self.path("data-0")).unwrap();
                self.start_again(0);
            }
            (Event::Replacement, Deployment::Laptop) => {
                self.node(0).stop();
                std::fs::remove_dir_all(self.path("data-0/broker-a")).unwrap();
                self.start_again(0);
            }
            (Event::Restore, _) => {
                WAIT.until("a backup", || self.run_bare("backup saved").status == 0);
                for machine in 0..self.ports.len() {
                    self.node(machine).kill();
                    for role in ["broker-a", "namesrv"] {
                        std::fs::remove_dir_all(self.path(&format!("data-{machine}/{role}")))
                            .unwrap();
                    }
                    let _ =
                        std::fs::remove_file(self.path(&format!("data-{machine}/node.properties")));
                }
                self.unsigned("restore saved data-0/broker-a");
                self.deploy(deployment);
            }
        }
    }
}

#[test]
#[ignore = "a long scenario; .ci/run runs it"]
fn each_way_to_set_a_key_holds_through_a_restart_a_replacement_and_a_restore() {
    for (deployment, count) in [(Deployment::Laptop, 1), (Deployment::Nodes, ALL.len())] {
        let mut machines = Machines::new(count);
        std::fs::write(machines.path("broker.conf"), "transactionCheckMax=168\n").unwrap();
        machines.deploy(deployment);
        let broker = machines.broker(0);
        machines.unsigned("cluster alter --set fileReservedTime=168");
        let answer = machines.unsigned(&format!("broker alter {broker} --set maxQueueLocks=168"));

        for event in [Event::Restart, Event::Replacement, Event::Restore] {
            machines.undergo(event, deployment);
            let keys = machines.first_broker_keys();
            let described = machines.unsigned(&format!("broker describe {broker} --changed"));
            for (way, key, origin) in WAYS {
                // Only the laptop is given the file. `broker alter` writes to the store, which the other events lose.
                let holds = match way {
                    Way::File => deployment == Deployment::Laptop,
                    Way::BrokerAlter => event == Event::Restart,
                    Way::Variable | Way::Option | Way::ClusterAlter => true,
                };
                assert_eq!(
                    keys[key] == "168",
                    holds,
                    "{deployment:?}, {way:?}, {event:?}"
                );
                let row = described.lines().find(|row| row.starts_with(key));
                assert_eq!(
                    row.map(|row| row.contains(origin)),
                    holds.then_some(true),
                    "{key}: {described}"
                );
            }
        }
        assert_says(&answer, &["local", "cluster alter"]);
        machines
            .node(0)
            .wait_for_output("command line: fileReservedTime has no effect");
    }
}

#[test]
fn a_laptop_obeys_or_names_each_key_of_its_file_and_its_variables() {
    let mut machines = Machines::new(1);
    let file = "\u{feff}brokerIP1=localhost\r\n\
                brokerName=shop\r\nstorePathRootDir=elsewhere\r\n\
                namesrvAddr=127.0.0.1:1\r\nnoSuchKey=1\r\n";
    std::fs::write(machines.path("broker.conf"), file).unwrap();
    let mut command = machines.laptop_command(&format!("--config broker.conf {SMALL} {SMALL_LOG}"));
    command
        .env("MINIMQ_FILERESERVEDTIME", "24")
        .env("MINIMQ_LOGLEVEL", "info");
    machines.launch(vec![command]);
    // The second start finds a store, which it must not take for that of an earlier release.
    machines.undergo(Event::Restart, Deployment::Laptop);
    let keys = machines.first_broker_keys();
    for (key, value) in [
        ("brokerIP1", "localhost"),
        ("brokerName", "shop"),
        ("fileReservedTime", "24"),
    ] {
        assert_eq!(keys[key], value);
    }
    for words in [
        "broker.conf:3: storePathRootDir",
        "broker.conf:4: namesrvAddr",
        "no key noSuchKey",
        "INFO",
    ] {
        machines.node(0).wait_for_output(words);
    }
    assert!(!machines.path("elsewhere").exists());
}

#[test]
fn a_security_variable_covers_all_roles_of_a_laptop() {
    let mut machines = Machines::new(1);
    let mut command = machines.laptop_command(&format!("{SMALL} {SMALL_LOG}"));
    command.env("MINIMQ_TLS_SERVER_MODE", "enforcing");
    machines.launch(vec![command]);
    std::fs::write(machines.path("tls.conf"), "tls.client.authServer=false").unwrap();
    for line in [
        "getNamesrvConfig".to_owned(),
        "topic create T".to_owned(),
        format!("getBrokerConfig -b {}", machines.broker(0)),
    ] {
        assert_ne!(machines.run_bare(&line).status, 0, "{line}");
        machines.unsigned(&format!("{line} --tls-config tls.conf"));
    }
}

#[test]
fn an_upgrade_names_the_ignored_keys_that_could_cost_messages_and_obeys_the_others() {
    let mut machines = Machines::new(1);
    machines.launch(vec![
        machines.laptop_command(&format!("--no-catalog {SMALL_LOG}")),
    ]);
    machines.node(0).stop();
    // Without this file, the store is as 0.1.5 leaves it.
    std::fs::remove_file(machines.path("data-0/broker-a/config/altered.properties")).unwrap();
    let saved = machines.path("data-0/broker-a/config/broker.properties");
    std::fs::write(saved, "fileReservedTime=1\nmaxGroups=168\n").unwrap();
    std::fs::write(
        machines.path("broker.conf"),
        "brokerName=shop\ndiskSpaceCleanForciblyRatio=10\narchiveLocation=elsewhere\n",
    )
    .unwrap();
    let mut command = machines.laptop_command(&format!("--config broker.conf {SMALL_LOG}"));
    command.env("MINIMQ_MAPPEDFILESIZECONSUMEQUEUE", "2000");
    machines.launch(vec![command]);
    machines
        .node(0)
        .wait_for_output("fileReservedTime: it has no effect");
    machines.undergo(Event::Restart, Deployment::Laptop);

    let keys = machines.first_broker_keys();
    assert_eq!(keys["maxGroups"], "168");
    assert_ne!(keys["fileReservedTime"], "1");
    for (key, ignored) in [
        ("brokerName", "shop"),
        ("diskSpaceCleanForciblyRatio", "10"),
        ("archiveLocation", "elsewhere"),
        ("mappedFileSizeConsumeQueue", "2000"),
    ] {
        assert_ne!(keys[key], ignored);
        machines
            .node(0)
            .wait_for_output(&format!("{key}: it has no effect"));
    }

    machines.unsigned("cluster alter --set fileReservedTime=1");
    machines.undergo(Event::Restart, Deployment::Laptop);
    assert_eq!(machines.first_broker_keys()["fileReservedTime"], "1");
}

#[test]
fn a_start_names_a_misspelt_variable() {
    let mut command = Command::new(env!("CARGO_BIN_EXE_minimq"));
    command.args("--memory --port 0 --no-console --no-proxy --filter-servers 0".split(' '));
    let misspelt = ["MINIMQ_FILE_RESERVED_TIME", "MINIMQ_MAXTOPCS"];
    let of_others = [
        "MINIMQ_ACCESS_KEY",
        "MINIMQ_SECRET_KEY",
        "MINIMQ_SERVICE_PORT",
    ];
    command.envs(misspelt.iter().chain(&of_others).map(|name| (name, "500")));
    let mut program = Program::spawn(command);
    program.wait_for_line(READY);
    program.stop();
    let log = program.log();
    assert!(misspelt.iter().all(|name| log.contains(name)), "{log}");
    assert!(!of_others.iter().any(|name| log.contains(name)), "{log}");
}
