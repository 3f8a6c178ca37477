//! The web console's HTTP server. Each connection carries one request.

use std::convert::Infallible;
use std::net::TcpListener;
use std::rc::Rc;
use std::time::Duration;

use minimq_common::http;
use minimq_common::http::{HttpAcceptor, Request, Response, StatusCode};
use minimq_ops::failure::Failure;
use minimq_remoting::Listener;
use tokio::sync::Semaphore;
use tokio::task::spawn_local;

use super::forms::is_form;
use super::guard::{Guard, Refusal, basic_credentials};
use super::logins::Logins;
use super::page::{Fields, Page};
use super::site::{SampledSite, Site};
use super::{actions, diagnosis, groups, message, messages, overview, replication, topics};

/// Maximum number of concurrent requests; further ones are refused.
const MAX_REQUESTS: usize = 64;
const MAX_FORM_BYTES: usize = 1 << 20;
/// Limit for reading a request and answering it.
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(120);
/// The delay after a failed `accept`, and before wrong credentials are refused.
const BACKOFF: Duration = Duration::from_millis(500);

/// Pages have no scripts, load nothing from other sites, and cannot be embedded in other pages.
const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; style-src 'self'; img-src data:; form-action 'self'; \
    base-uri 'none'; frame-ancestors 'none'";

/// Whose account signs the requests to the cluster.
pub(super) enum Accounts {
    /// All visitors share the console's own account, if it has one, and so share one `Site`.
    Own(SampledSite),
    /// Each visitor uses the account with which they have signed in.
    PerVisitor(Box<Logins>),
}

pub(super) async fn serve(
    listener: TcpListener,
    mut acceptor: HttpAcceptor,
    guard: Guard,
    accounts: Accounts,
) -> Result<Infallible, Failure> {
    let listener =
        Listener::try_from(listener).map_err(|error| Failure::io("cannot listen", error))?;
    let (guard, accounts) = (Rc::new(guard), Rc::new(accounts));
    let permits = Rc::new(Semaphore::new(MAX_REQUESTS));
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            tokio::time::sleep(BACKOFF).await;
            continue;
        };
        let (guard, accounts, permits) = (guard.clone(), accounts.clone(), permits.clone());
        let exchange =
            acceptor.exchange(stream, MAX_FORM_BYTES, async move |request| {
                match permits.try_acquire() {
                    Ok(_permit) => match authorize(&guard, &accounts, &request).await {
                        Ok(site) => answer(&site, request).await,
                        Err(refusal) => refuse(refusal).await,
                    },
                    Err(_) => http::text(
                        StatusCode::SERVICE_UNAVAILABLE,
                        "too many requests at a time\n",
                    ),
                }
            });
        spawn_local(async move {
            let _ = tokio::time::timeout(EXCHANGE_TIMEOUT, exchange).await;
        });
    }
}

async fn authorize(
    guard: &Guard,
    accounts: &Accounts,
    request: &Request,
) -> Result<Rc<Site>, Refusal> {
    guard.check(request)?;
    match accounts {
        Accounts::Own(shared) => Ok(shared.site.clone()),
        Accounts::PerVisitor(logins) => logins.site_of(&basic_credentials(request)?).await,
    }
}

async fn answer(site: &Rc<Site>, request: Request) -> Response {
    if request.uri().path() == "/style.css" {
        let style = include_str!("style.css");
        return secure_response(StatusCode::OK, "text/css; charset=utf-8", style);
    }
    let fields = Fields::read(request.uri().query().unwrap_or_default().as_bytes());
    let is_get_or_head = http::only_reads(&request);
    let page = match request.method().as_str() {
        _ if is_get_or_head && request.uri().path() == "/body" => {
            match message::download(site, &fields).await {
                Ok((name, bytes)) => {
                    // Whatever the body is, a browser must not show or run it as a page of the console.
                    let file = secure_response(StatusCode::OK, "application/octet-stream", bytes);
                    return http::as_download(file, &name);
                }
                Err(failure) => Err(failure),
            }
        }
        _ if is_get_or_head => route_get(site, request.uri().path(), &fields).await,
        "POST" if request.uri().path() == overview::FORGET_SERVERS_PATH => {
            overview::forget_missing(site, &Fields::read(request.body()))
        }
        "POST" => actions::submit(site, request.uri().path(), &Fields::read(request.body())).await,
        other => Err(Failure::Usage(format!(
            "the method {other} is not supported"
        ))),
    };
    let mut page = match page {
        // The home page already lists the broker sets without a master among its problems.
        Ok(page) if request.uri().path() == "/" => page,
        Ok(page) => page.notices(site.missing_master_notices().await),
        Err(failure) => Page::failed(&failure),
    };
    // Offer automatic refreshes, except on forms, which would lose their input, and on the live tail, which refreshes
    // itself.
    if is_get_or_head && !is_form(request.uri().path()) && request.uri().path() != "/tail" {
        page = page.with_refresh_link(request.uri().path(), &fields);
    }
    let status = page.status;
    let name_servers = site.cx.client.name_servers().join(", ");
    let text = page.render_document(&name_servers).into_string();
    secure_response(status, "text/html; charset=utf-8", text)
}

async fn route_get(site: &Rc<Site>, path: &str, fields: &Fields) -> Result<Page, Failure> {
    match path {
        "/" => overview::page(site).await,
        "/replication" => replication::page(site, fields).await,
        "/topics" => topics::list(site, fields).await,
        "/topic" => topics::detail_page(site, fields).await,
        "/messages" => messages::list(site, fields).await,
        "/message" => message::detail_page(site, fields).await,
        "/find" => Ok(super::locate::page(site, fields).await),
        "/users" => super::users::list(site, fields).await,
        "/trace" => super::trace::page(site, fields).await,
        "/tail" => super::search::tail(site, fields).await,
        "/timers" => super::timers::list(site, fields).await,
        "/quotas" => super::quotas::list(site, fields).await,
        "/clients" => super::clients::list(site, fields).await,
        "/groups" => groups::list(site, fields).await,
        "/group" => groups::detail_page(site, fields).await,
        "/dead-letters" => super::dead_letters::page(site, fields).await,
        "/filters" => super::filters::list_page(site, fields).await,
        "/filter" => super::filters::attachment_page(site, fields).await,
        "/diagnosis" => diagnosis::page(site, fields).await,
        _ => actions::show_form(site, path, fields).await,
    }
}

async fn refuse(refusal: Refusal) -> Response {
    let (status, text) = match refusal {
        Refusal::ForeignHost => (
            StatusCode::MISDIRECTED_REQUEST,
            "The console accepts only the host names localhost and 127.0.0.1. If a proxy serves it under another name, \
             start it with --proxyName NAME.\n",
        ),
        Refusal::ForeignOrigin => (
            StatusCode::FORBIDDEN,
            "This form was sent by a page of another site. Open the console's own page and send its form.\n",
        ),
        Refusal::NoAccount | Refusal::WrongAccount => (
            StatusCode::UNAUTHORIZED,
            "Sign in with a user and its password, or an access key and its secret key. A console that was started \
             with an account accepts only that one.\n",
        ),
        Refusal::Unverified => (
            StatusCode::BAD_GATEWAY,
            "No broker answers, so the account cannot be checked. Reload this page when a broker runs.\n",
        ),
    };
    if refusal == Refusal::WrongAccount {
        // Slow down password guessing.
        tokio::time::sleep(BACKOFF).await;
    }
    let mut response = secure_response(status, "text/plain; charset=utf-8", text);
    if matches!(refusal, Refusal::NoAccount | Refusal::WrongAccount) {
        let challenge = (
            "www-authenticate",
            "Basic realm=\"mini-MQ\", charset=\"UTF-8\"",
        );
        add_headers(&mut response, [challenge]);
    }
    response
}

fn secure_response(
    status: StatusCode,
    content_type: &'static str,
    body: impl Into<bytes::Bytes>,
) -> Response {
    let mut response = http::response(status, content_type, body);
    add_headers(
        &mut response,
        [
            ("content-security-policy", CONTENT_SECURITY_POLICY),
            ("x-content-type-options", "nosniff"),
            // The policy is not `no-referrer`, because browsers would then withhold a form's origin, which `guard` checks.
            ("referrer-policy", "same-origin"),
            ("cache-control", "no-store"),
        ],
    );
    response
}

fn add_headers<const N: usize>(
    response: &mut Response,
    headers: [(&'static str, &'static str); N],
) {
    for (name, value) in headers {
        response
            .headers_mut()
            .insert(name, value.parse().expect("the value is a constant"));
    }
}
