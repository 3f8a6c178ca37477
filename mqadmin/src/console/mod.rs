//! `mqadmin console`: shows the cluster in a browser. `server` handles HTTP, `guard` checks each request, and the other files are
//! pages. They use the functions of the other commands, and run those commands to change something.

mod actions;
mod dead_letters;
mod diagnosis;
mod filters;
mod groups;
mod guard;
mod logins;
mod message;
mod messages;
mod one_queue;
mod overview;
mod page;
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

use std::net::{IpAddr, SocketAddr, TcpListener};
use std::sync::mpsc;
use std::thread::JoinHandle;
use std::time::Duration;

use clap::ArgMatches;
use minimq_common::http::HttpAcceptor;
use serde_json::json;
use tokio::sync::oneshot;
use tokio::task::LocalSet;

use self::guard::Guard;
use self::logins::Logins;
use self::server::Accounts;
use self::site::SampledSite;
use crate::command::{CommandSpec, Kind, Outcome, find, long};
use crate::context::Context;
use crate::failure::Failure;
use crate::report::{Form, Report};
use crate::run::connect;
use crate::tls::TlsKeys;

pub(crate) const COMMANDS: &[CommandSpec] = &[CommandSpec {
    name: "console",
    about: "Show the cluster in a browser",
    example: "console --port 9877",
    options: &[
        long(
            "port",
            Kind::Default("9877"),
            "The port; 0 takes a free one. Without this option, a free port is taken if 9877 is in use",
        ),
        long(
            "host",
            Kind::Default("127.0.0.1"),
            "The address to listen on. Other addresses than loopback need an account, with which browsers have to sign in",
        ),
        long(
            "proxyName",
            Kind::Optional,
            "The host name of a proxy in front of the console. Needs an account too",
        ),
        long(
            "interval",
            Kind::Default("30"),
            "Seconds between two points of a plot. A plot has 120 points",
        ),
    ],
    danger: None,
    run: |cx| Box::pin(run(cx)),
}];

/// The address of the console for browsers.
fn address_of(listener: &TcpListener, acceptor: &HttpAcceptor) -> Result<String, Failure> {
    let address = listener.local_addr();
    let address = address.map_err(|error| Failure::io("cannot listen", error))?;
    Ok(format!("{}://{address}/", acceptor.scheme()))
}

/// The console is served with TLS if its keys have `tls.server.mode=enforcing`.
fn acceptor(tls: &TlsKeys) -> Result<HttpAcceptor, Failure> {
    HttpAcceptor::of_keys(|key| tls.get(key)).map_err(|error| Failure::Usage(error.to_string()))
}

/// Binds the port. `or_any`: binds a free one if it is in use.
fn listen(host: IpAddr, port: u16, or_any: bool) -> Result<TcpListener, Failure> {
    let bind = |port| TcpListener::bind(SocketAddr::new(host, port));
    let listener = match bind(port) {
        Err(_) if or_any => bind(0),
        other => other,
    };
    let refused = |error| {
        let what = format!("cannot listen on {host} port {port} (--port 0 takes a free one)");
        Failure::io(what, error)
    };
    let listener = listener.map_err(refused)?;
    listener.set_nonblocking(true).map_err(refused)?;
    Ok(listener)
}

/// The rules for requests, according to the options.
fn guard(cx: &Context, host: IpAddr) -> Result<Guard, Failure> {
    let guard = Guard {
        is_open: !host.is_loopback(),
        proxy_name: cx.optional("proxyName").map(str::to_owned),
        account: cx.account()?,
    };
    if guard.account.is_none() && (guard.is_open || guard.proxy_name.is_some()) {
        return Err(Failure::Usage(
            "the console serves other machines only with an account: set --access-key and MINIMQ_SECRET_KEY. Or leave out --host and --proxyName, and connect through ssh -L 9877:127.0.0.1:9877".to_owned(),
        ));
    }
    Ok(guard)
}

fn interval(cx: &Context) -> Result<Duration, Failure> {
    cx.number_in("interval", 1..=3_600).map(Duration::from_secs)
}

async fn run(cx: &Context) -> Outcome {
    let host = cx.text("host")?;
    let host: IpAddr = host.parse().map_err(|_| {
        Failure::Usage(format!(
            "--host is \"{host}\", but must be an IP address such as 127.0.0.1"
        ))
    })?;
    let (guard, interval) = (guard(cx, host)?, interval(cx)?);
    let listener = listen(host, cx.number("port")?, !cx.was_given("port"))?;
    let acceptor = acceptor(&cx.tls()?)?;
    let address = address_of(&listener, &acceptor)?;
    let mut line = format!("The console is at {address}");
    if guard.account.is_some() {
        line.push_str(" (sign in with the access key and the secret key of the account)");
    }
    cx.show(&Report::new(json!({ "address": address })).line(line))?;
    let serving = async {
        let accounts = Accounts::Own(SampledSite::start(cx.clone(), interval));
        server::serve(listener, acceptor, guard, accounts).await
    };
    LocalSet::new().run_until(serving).await?;
    Ok(Report::shown())
}

/// A console for this machine that runs on a thread of its own. It stops when this is dropped.
#[derive(Debug)]
pub struct Console {
    address: String,
    stop: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl Console {
    /// Starts a console for the cluster of these name servers. It listens on loopback, on `port` or on a free port if that is in
    /// use. Like `mqadmin`, it takes its account from the environment or else from `conf/tools.yml`.
    /// `tls` has the `tls.` keys of the servers.
    ///
    /// # Errors
    /// The reason why it did not start, in one sentence.
    pub fn start_with(
        name_servers: &str,
        port: u16,
        tls: Vec<(String, String)>,
    ) -> Result<Self, String> {
        Self::spawn(name_servers, port, tls, false)
    }

    /// As [`start_with`](Self::start_with), for a cluster with access control. Unless the console finds an account of its own, visitors
    /// sign in with any account of the cluster, and have its rights.
    ///
    /// # Errors
    /// The reason why it did not start, in one sentence.
    pub fn start_with_login(
        name_servers: &str,
        port: u16,
        tls: Vec<(String, String)>,
    ) -> Result<Self, String> {
        Self::spawn(name_servers, port, tls, true)
    }

    fn spawn(
        name_servers: &str,
        port: u16,
        tls: Vec<(String, String)>,
        needs_login: bool,
    ) -> Result<Self, String> {
        let tls = TlsKeys(tls.into_iter().collect());
        let describe = |failure: Failure| failure.describe();
        let host = IpAddr::from([127, 0, 0, 1]);
        let listener = listen(host, port, true).map_err(describe)?;
        let acceptor = acceptor(&tls).map_err(describe)?;
        let address = address_of(&listener, &acceptor).map_err(describe)?;
        let name_servers = name_servers.to_owned();
        let (stop, stopped) = oneshot::channel();
        let (report, started) = mpsc::channel();
        let run = move || {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build();
            let Ok(runtime) = runtime else { return };
            runtime.block_on(LocalSet::new().run_until(async move {
                match access(&name_servers, tls, needs_login).await {
                    Err(failure) => {
                        let _ = report.send(Err(failure.describe()));
                    }
                    Ok((guard, accounts)) => {
                        let _ = report.send(Ok(()));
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
        self.stop = None;
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

async fn access(
    name_servers: &str,
    tls: TlsKeys,
    needs_login: bool,
) -> Result<(Guard, Accounts), Failure> {
    let words = ["console", "--namesrvAddr", name_servers].map(str::to_owned);
    let (_, matches) = called(&words)?;
    let cx = connect(Form::Text, matches, &tls).await?;
    let interval = interval(&cx)?;
    let guard = Guard {
        is_open: false,
        proxy_name: None,
        account: cx.account()?,
    };
    let accounts = if needs_login && guard.account.is_none() {
        Accounts::OfVisitors(Logins::new(cx, tls, interval))
    } else {
        Accounts::Own(SampledSite::start(cx, interval))
    };
    Ok((guard, accounts))
}

/// Parses a command line.
fn called(words: &[String]) -> Result<(&'static CommandSpec, ArgMatches), Failure> {
    let name = words.first().map_or("", String::as_str);
    let spec = find(name).ok_or_else(|| Failure::NotFound(format!("no command {name}")))?;
    let matches = spec.to_clap().try_get_matches_from(words);
    let matches = matches.map_err(|error| Failure::Usage(error.to_string()))?;
    Ok((spec, matches))
}

/// Parses a command line, and gives the command this console's cluster and account.
fn command(cx: &Context, words: &[String]) -> Result<(&'static CommandSpec, Context), Failure> {
    let mut words = words.to_vec();
    let mut admin = cx.admin.clone();
    if cx.dry_run {
        words.push("--dry-run".to_owned());
        // Each command collects its own list of requests that it would send.
        admin = cx.client.admin().dry_run();
    }
    let (spec, matches) = called(&words)?;
    let own = Context::new(cx.client.clone(), admin, Form::Text, matches)?;
    Ok((spec, own))
}
