//! The console: a web interface to the cluster. This file starts it, for `mqadmin console` or inside a server.
//!
//! `server` handles HTTP, `guard` decides whether to admit a request, `perform` makes changes to the cluster, and most
//! other modules are pages. A page gets the `Fields` of its query or form, and a `Site`, which is the console's state
//! for one account.
//!
//! - An *action* is a change to the cluster that the console offers.
//! - The *roster* lists the servers that the console has seen. One that is no longer registered is *missing*.
#![forbid(unsafe_code)]

mod actions;
mod clients;
mod dead_letters;
mod diagnoses;
mod diagnosis;
mod filters;
mod forms;
mod groups;
mod guard;
mod lag;
mod locate;
mod logins;
mod message;
mod message_list;
mod messages;
mod one_queue;
mod overview;
mod page;
mod perform;
mod plot;
mod prose;
mod quotas;
mod reading;
mod replication;
mod results;
mod retention;
mod roster;
mod samples;
mod search;
mod search_form;
mod server;
mod settings;
mod site;
mod timers;
mod tokens;
mod topics;
mod trace;
mod users;

use std::net::{IpAddr, SocketAddr, TcpListener};
use std::sync::mpsc;
use std::thread::JoinHandle;
use std::time::Duration;

use minimq_common::http::HttpAcceptor;
use minimq_ops::connection::context::Context;
use minimq_ops::connection::credentials;
use minimq_ops::connection::tls::TlsKeys;
use minimq_ops::failure::Failure;
use minimq_ops::options::common_args::CommonArgs;
use tokio::sync::oneshot;
use tokio::task::LocalSet;

pub use self::forms::example_lines;
use self::guard::Guard;
use self::logins::Logins;
use self::server::Accounts;
use self::site::SampledSite;

pub const DEFAULT_PORT: u16 = 9877;
pub const DEFAULT_SAMPLE_INTERVAL_S: u64 = 30;

fn base_url(listener: &TcpListener, acceptor: &HttpAcceptor) -> Result<String, Failure> {
    let address = listener.local_addr();
    let address = address.map_err(|error| Failure::io("cannot listen", error))?;
    Ok(format!("{}://{address}/", acceptor.scheme()))
}

/// The console is served with TLS if the settings have `tls.server.mode=enforcing`.
fn build_acceptor(tls: &TlsKeys) -> Result<HttpAcceptor, Failure> {
    HttpAcceptor::of_keys(|key| tls.get(key)).map_err(|error| Failure::Usage(error.to_string()))
}

fn listen(host: IpAddr, port: u16, allow_any_port: bool) -> Result<TcpListener, Failure> {
    let bind = |port| TcpListener::bind(SocketAddr::new(host, port));
    let listener = match bind(port) {
        Err(_) if allow_any_port => bind(0),
        other => other,
    };
    let refused = |error| {
        let what = format!("cannot listen on {host} port {port} (--port 0 takes a free one)");
        Failure::io(what, error)
    };
    listener.map_err(refused)
}

/// Who can reach a console.
pub struct Exposure {
    pub bind: SocketAddr,
    /// Takes a free port if that of `bind` is in use.
    pub allow_any_port: bool,
    /// The host name of a reverse proxy.
    pub proxy_name: Option<String>,
}

/// A console that has its port, and acts with the account of the command that has started it.
pub struct Listening {
    /// The address for browsers.
    pub address: String,
    listener: TcpListener,
    acceptor: HttpAcceptor,
    guard: Guard,
}

impl Listening {
    /// Fails if the console would serve other machines without an account.
    pub fn bind(cx: &Context, exposure: Exposure) -> Result<Self, Failure> {
        let Exposure {
            bind,
            allow_any_port,
            proxy_name,
        } = exposure;
        let guard = Guard {
            is_exposed: !bind.ip().is_loopback(),
            proxy_name,
            account: credentials::find(&cx.common)?,
        };
        if guard.account.is_none() && (guard.is_exposed || guard.proxy_name.is_some()) {
            return Err(Failure::Usage(
                "the console serves other machines only with an account: set --access-key and MINIMQ_SECRET_KEY. Or \
                 leave out --host and --proxyName, and connect through ssh -L 9877:127.0.0.1:9877".to_owned(),
            ));
        }
        let listener = listen(bind.ip(), bind.port(), allow_any_port)?;
        let acceptor = build_acceptor(&TlsKeys::from_args(&cx.common)?)?;
        let address = base_url(&listener, &acceptor)?;
        Ok(Self {
            address,
            listener,
            acceptor,
            guard,
        })
    }

    /// Serves until it fails. `interval` is the time between two points of a plot.
    pub async fn serve(
        self,
        cx: &Context,
        interval: Duration,
    ) -> Result<std::convert::Infallible, Failure> {
        let serving = async {
            let accounts = Accounts::Own(SampledSite::start(cx.clone(), interval));
            server::serve(self.listener, self.acceptor, self.guard, accounts).await
        };
        LocalSet::new().run_until(serving).await
    }
}

/// A console that runs on its own thread, and stops when this handle is dropped.
#[derive(Debug)]
pub struct Console {
    address: String,
    stop: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl Console {
    /// Takes a free port if it cannot listen on `bind`. Returns once the console's thread has created its client. With
    /// `needs_login`, visitors sign in with their own accounts unless the console has one.
    pub fn start(
        name_servers: &str,
        bind: SocketAddr,
        tls: Vec<(String, String)>,
        needs_login: bool,
    ) -> Result<Self, String> {
        let tls = TlsKeys(tls.into_iter().collect());
        let describe = |failure: Failure| failure.describe();
        let allow_any_port = true;
        let listener = listen(bind.ip(), bind.port(), allow_any_port).map_err(describe)?;
        let acceptor = build_acceptor(&tls).map_err(describe)?;
        let address = base_url(&listener, &acceptor).map_err(describe)?;
        let name_servers = name_servers.to_owned();
        let (stop, stopped) = oneshot::channel();
        let (started_tx, started) = mpsc::channel();
        let run = move || {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build();
            // Returning drops `started_tx`, which the caller reports as a failed runtime.
            let Ok(runtime) = runtime else { return };
            runtime.block_on(LocalSet::new().run_until(async move {
                match set_up_access(&name_servers, bind.ip(), tls, needs_login).await {
                    Err(failure) => {
                        let _ = started_tx.send(Err(failure.describe()));
                    }
                    Ok((guard, accounts)) => {
                        let _ = started_tx.send(Ok(()));
                        tokio::select! {
                            _ = stopped => {}
                            Err(error) = server::serve(listener, acceptor, guard, accounts) => {
                                tracing::error!(error = error.describe(), "the console has stopped");
                            }
                        }
                    }
                }
            }));
        };
        let thread = std::thread::Builder::new()
            .name("console".to_owned())
            .spawn(run)
            .map_err(|error| format!("cannot start a thread: {error}"))?;
        started
            .recv()
            .unwrap_or_else(|_| Err("cannot start its runtime".to_owned()))?;
        Ok(Self {
            address,
            stop: Some(stop),
            thread: Some(thread),
        })
    }

    /// The address for browsers.
    #[must_use]
    pub fn address(&self) -> &str {
        &self.address
    }
}

impl Drop for Console {
    fn drop(&mut self) {
        // Dropping the sender stops the server.
        self.stop = None;
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

async fn set_up_access(
    name_servers: &str,
    host: IpAddr,
    tls: TlsKeys,
    needs_login: bool,
) -> Result<(Guard, Accounts), Failure> {
    let common = CommonArgs {
        name_servers: Some(name_servers.to_owned()),
        ..CommonArgs::default()
    };
    let cx = Context::connect(common, &tls).await?;
    let interval = Duration::from_secs(DEFAULT_SAMPLE_INTERVAL_S);
    let guard = Guard {
        is_exposed: !host.is_loopback(),
        proxy_name: None,
        account: credentials::find(&cx.common)?,
    };
    let accounts = if needs_login && guard.account.is_none() {
        Accounts::PerVisitor(Box::new(Logins::new(cx, tls, interval)))
    } else {
        Accounts::Own(SampledSite::start(cx, interval))
    };
    Ok((guard, accounts))
}
