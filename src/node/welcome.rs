//! The messages that `minimq node` prints when it starts and when it is ready. The output contains no secrets, because
//! it goes to logs.

use std::fmt::Write as _;
use std::path::Path;
use std::time::Duration;

use minimq_common::ready;
use minimq_common::tell;

use super::key::{ADMIN, admin_file, authorities_file};
use super::peers::names;
use super::settings::Settings;
use crate::roles::console::Console;

pub(super) fn announce_start(settings: &Settings<'_>) {
    let topology = &settings.topology;
    let others = Vec::from_iter(
        topology
            .peers
            .iter()
            .filter(|peer| *peer != topology.local_peer()),
    );
    let introduction = format!(
        "{} is node {} of {} in {}",
        topology.local_peer().name(),
        topology.slot + 1,
        topology.peers.len(),
        topology.set
    );
    match others[..] {
        [] => ready::announce(format_args!(
            "{introduction}. Each message is on one disk until you add machines to --peers"
        )),
        _ => ready::announce(format_args!(
            "{introduction}, and waits for {}",
            names(others)
        )),
    }
    if topology.peers.len() == 2 {
        tell!("warning: two nodes stop taking messages when either is lost: add a third");
    }
    if settings.key.is_none() && !topology.listen.is_loopback() {
        let local = topology.local_peer();
        tell!(
            "warning: with --insecure, whoever reaches the port {} or {} of this machine can use and administer the \
             cluster",
            local.port,
            local.ports().broker(0)
        );
    }
}

pub(super) fn announce_ready(settings: &Settings<'_>, console: Option<&Console>, took: Duration) {
    let topology = &settings.topology;
    let (local, name_servers) = (topology.local_peer(), topology.name_server_list());
    let mut text = format!(
        "mini-MQ is ready after {} ms\n  name servers  {name_servers}\n",
        took.as_millis()
    );
    if settings.options.has_proxy() {
        let port = settings
            .options
            .setting("grpcServerPort")
            .and_then(|port| port.parse().ok());
        _ = writeln!(
            text,
            "  proxy         {}",
            local.address_with(port.unwrap_or(local.ports().proxy()))
        );
    }
    if let Some(console) = console {
        let port = console
            .address()
            .trim_end_matches('/')
            .rsplit(':')
            .next()
            .unwrap_or_default()
            .to_owned();
        _ = writeln!(
            text,
            "  console       {}, from elsewhere after: ssh -L {port}:127.0.0.1:{port} {}",
            console.address(),
            local.host
        );
    }
    _ = writeln!(text, "  data          {}", settings.folder.path().display());
    let key_file_name = settings
        .options
        .key
        .as_deref()
        .map(|key| Path::new(key.file_name().unwrap_or_default()));
    match key_file_name {
        None => {
            _ = write!(
                text,
                "Set up mqadmin:\n  mqadmin context add minimq -n '{name_servers}'\n  mqadmin context use minimq"
            )
        }
        Some(key) => {
            let (admin, authorities) = (admin_file(key), authorities_file(key));
            let (admin, authorities) = (admin.display(), authorities.display());
            _ = write!(
                text,
                "Set up mqadmin with the two files that `minimq node key` has written beside the key. The console \
                 takes the same user, {ADMIN}:\n  mqadmin context add minimq -n '{name_servers}' --credentials {admin} \
                 --tls-ca {authorities}\n  mqadmin context use minimq\n\
                 Give an application {authorities}, and a user of its own:\n  mqadmin user create shop -p PASSWORD\n  \
                 mqadmin user grant shop Pub,Sub Topic:Orders Group:shop"
            );
        }
    }
    if !topology.is_in_first_set() {
        _ = write!(
            text,
            "\nSpread an existing topic to this set:\n  mqadmin topic resize Orders --sets broker-a,{}",
            topology.set
        );
    }
    ready::announce(text);
}
