//! Starts a cluster as users do: three default nodes, or plain `minimq`.

use std::path::{Path, PathBuf};

use super::cluster::{Cluster, PROXY_PORT, SET};
use super::launch::{Launcher, Syncs, port_above, wait_until_ready};
use crate::access::Access;
use crate::options::{Deployment, LaunchOptions};
use crate::peer::{call_once, connect_blocking};
use crate::suite::{NO_DISK_LIMIT, Server};
use crate::topic::route_request;

/// The servers end when this is dropped.
pub(crate) struct Deployed {
    pub(crate) access: Access,
    folder: PathBuf,
    _servers: Servers,
}

#[expect(dead_code, reason = "the servers are only kept until they are dropped")]
enum Servers {
    Nodes(Cluster),
    Plain(Box<Server>, Launcher),
}

impl Deployed {
    pub(crate) fn start(deployment: Deployment, options: &LaunchOptions) -> anyhow::Result<Self> {
        let launcher = Launcher::new(options, 0, Syncs::Native)?;
        let folder = launcher.folder().to_owned();
        let (access, _servers) = match deployment {
            Deployment::Nodes => {
                let cluster = Cluster::start(&options.programs, launcher)?;
                (cluster.access()?, Servers::Nodes(cluster))
            }
            Deployment::Plain => start_plain(&options.programs, launcher)?,
        };
        Ok(Self {
            access,
            folder,
            _servers,
        })
    }

    /// A folder that is removed with the cluster.
    pub(crate) fn folder(&self) -> &Path {
        &self.folder
    }
}

fn start_plain(programs: &Path, launcher: Launcher) -> anyhow::Result<(Access, Servers)> {
    let [name_server, ..] = launcher.addrs();
    let proxy = port_above(name_server, PROXY_PORT);
    let mut command = launcher.command(&programs.join("minimq"));
    command.args([
        "--port",
        &name_server.port().to_string(),
        "--set",
        NO_DISK_LIMIT,
    ]);
    command.arg("--data").arg(launcher.data_folder(name_server));
    let mut server = launcher.spawn(command, name_server)?;
    wait_until_ready(std::slice::from_mut(&mut server), |addr| {
        call_once(addr, &route_request(SET))?;
        connect_blocking(proxy).map(drop)
    })?;
    let access = Access {
        name_server,
        proxy,
        login: None,
        pids: vec![server.pid()],
    };
    Ok((access, Servers::Plain(Box::new(server), launcher)))
}
