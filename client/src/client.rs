//! [`Client`] and its builder.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use minimq_protocol::SerializeType;
use minimq_remoting::{Client as Remoting, ClientConfig, ClientTls, Credentials};

use crate::admin::Admin;
use crate::connection::core::Core;
use crate::connection::dialling::Dialler;
use crate::connection::requests::BrokerRequests;
use crate::consumer::{PullConsumerBuilder, PushConsumerBuilder, ReceiverBuilder};
use crate::error::{Error, Result};
use crate::producer::ProducerBuilder;
use crate::routes::endpoint::{ENDPOINT, fetch_endpoint};
use crate::routes::name_servers::NameServers;
use crate::settings::credentials::CredentialsSource;
use crate::settings::{Settings, time_limits};
use crate::system::random;

/// The upper limit of `ClientBuilder::max_silence`. TCP keepalive probes are sent after half of that time, and Linux
/// limits their interval to 32,767 s.
const MAX_SILENCE: Duration = Duration::from_secs(18 * 3600);

/// Builder of a [`Client`]. Time limits and periods must be at least 1 ms, and `Duration::MAX` means never.
#[must_use = "a builder does nothing until `build` is called"]
#[derive(Debug, Clone)]
pub struct ClientBuilder {
    name_servers: Option<String>,
    credentials: Option<CredentialsSource>,
    tls: ClientTls,
    serialize: Option<SerializeType>,
    connect_timeout: Duration,
    max_silence: Duration,
    uses_local_addresses: bool,
    pub(crate) settings: Settings,
}

impl Default for ClientBuilder {
    fn default() -> Self {
        Self {
            name_servers: None,
            credentials: None,
            tls: ClientTls::default(),
            serialize: None,
            connect_timeout: Duration::from_secs(3),
            max_silence: ClientConfig::default().silence,
            uses_local_addresses: false,
            settings: Settings::default(),
        }
    }
}

impl ClientBuilder {
    /// Name servers, `host:port` joined by `;`. The default is the environment variable `NAMESRV_ADDR`.
    ///
    /// The address of a gateway (port 8081 of a mini-MQ proxy) also works. The client then connects to no other
    /// address.
    pub fn name_servers(mut self, addrs: impl Into<String>) -> Self {
        self.name_servers = Some(addrs.into());
        self
    }

    /// A URL that returns the list of name servers. It is read at the start and then every two minutes. Needs the
    /// feature `http-lookup`.
    pub fn name_server_endpoint(mut self, url: impl Into<String>) -> Self {
        self.settings.endpoint = Some(url.into());
        self
    }

    /// The instance name in the client id, `ip@instance`. Two running clients must never have the same name. The
    /// default consists of the process id and a random number, so it is unique even between containers.
    ///
    /// A broadcasting consumer's offset file is named after the instance, so such a consumer needs the same name after
    /// a restart.
    pub fn instance(mut self, name: impl Into<String>) -> Self {
        self.settings.instance = Some(name.into());
        self
    }

    /// Prefix of all topics and groups.
    pub fn namespace(mut self, namespace: impl Into<String>) -> Self {
        self.settings.namespace = namespace.into();
        self
    }

    /// The user or account that signs every request. A cluster that was started with `minimq node` also requires
    /// [`tls_ca`](Self::tls_ca).
    ///
    /// ```no_run
    /// # use minimq_client::*;
    /// # async fn example(password: String) -> Result<()> {
    /// let builder = Client::builder().name_servers("mq1:9876;mq2:9876;mq3:9876").tls_ca("cluster.ca.pem");
    /// let client = builder.credentials(Credentials::new("shop", &password)).build().await?;
    /// # Ok(()) }
    /// ```
    pub fn credentials(mut self, credentials: Credentials) -> Self {
        self.credentials = Some(CredentialsSource::Fixed(Arc::new(credentials)));
        self
    }

    /// As [`credentials`](Self::credentials), but calls `provider` for each request, so that the credentials can change
    /// while the client runs. `provider` must be quick and must not use the client: fetch secrets in a task of your
    /// own. If it panics, the credentials that it returned last are used.
    ///
    /// ```no_run
    /// # use minimq_client::*;
    /// # async fn example() -> Result<()> {
    /// let (rotate, current) = tokio::sync::watch::channel(Credentials::new("app", "old secret"));
    /// let builder = Client::builder().credentials_provider(move || current.borrow().clone());
    /// let client = builder.build().await?;
    /// rotate.send_replace(Credentials::new("app", "new secret"));
    /// # Ok(())
    /// # }
    /// ```
    pub fn credentials_provider(
        mut self,
        provider: impl Fn() -> Credentials + Send + Sync + 'static,
    ) -> Self {
        self.credentials = Some(CredentialsSource::provided_by(provider));
        self
    }

    /// All settings of TLS, such as a client certificate. [`tls_ca`](Self::tls_ca) is usually enough. Needs the feature
    /// `tls`.
    pub fn tls(mut self, tls: ClientTls) -> Self {
        self.tls = tls;
        self
    }

    /// Uses TLS, and accepts only servers whose certificates are signed by a CA in this PEM file. Needs the feature
    /// `tls`.
    pub fn tls_ca(self, authorities: impl Into<PathBuf>) -> Self {
        self.tls(ClientTls {
            enable: true,
            trust_cert_path: Some(authorities.into()),
            ..ClientTls::default()
        })
    }

    /// Encoding of request headers; JSON by default.
    pub fn header_encoding(mut self, encoding: SerializeType) -> Self {
        self.serialize = Some(encoding);
        self
    }

    /// Time limit of requests that have no limit of their own: 3 s by default.
    pub fn request_timeout(mut self, timeout: Duration) -> Self {
        self.settings.request_timeout = timeout;
        self
    }

    /// Time limit for connecting: 3 s by default.
    pub fn connect_timeout(mut self, timeout: Duration) -> Self {
        self.connect_timeout = timeout;
        self
    }

    /// How long a server may stay silent: 25 s by default, and at most 18 hours. When a request times out, its
    /// connection is replaced if it has received nothing for this long. Otherwise only the request fails. Choose a time
    /// longer than the longest pause of a broker.
    pub fn max_silence(mut self, time: Duration) -> Self {
        self.max_silence = time;
        self
    }

    /// How often routes are refreshed, in addition to refreshes after errors: every 30 s by default.
    pub fn route_refresh(mut self, period: Duration) -> Self {
        self.settings.route_refresh_interval = period;
        self
    }

    /// How often heartbeats are sent: every 30 s by default. Brokers remove a client after 120 s without one.
    pub fn heartbeat(mut self, period: Duration) -> Self {
        self.settings.heartbeat_interval = period;
        self
    }

    /// Folder for the offsets of broadcast consumers. Default: `~/.rocketmq_offsets`.
    pub fn offset_dir(mut self, dir: impl Into<PathBuf>) -> Self {
        self.settings.offset_dir = dir.into();
        self
    }

    /// Limit of a compressed body after decompression: 64 MiB by default.
    pub fn max_plain_body(mut self, bytes: usize) -> Self {
        // Decoders add 1 to the limit, so `usize::MAX` would overflow. No allocation can exceed `isize::MAX` anyway.
        self.settings.max_plain_body = bytes.min(isize::MAX.unsigned_abs());
        self
    }

    /// Creates the client. Fetches the URL of `name_server_endpoint`, if set, but connects to no other server yet. Must
    /// be called inside a tokio runtime.
    pub async fn build(mut self) -> Result<Client> {
        self.validate_durations()?;
        let mut addrs = self.name_servers.unwrap_or_default();
        if addrs.trim().is_empty() {
            addrs = std::env::var("NAMESRV_ADDR").unwrap_or_default();
        }
        let features = self.settings.features;
        if self.tls.enable {
            features.require("tls", "TLS")?;
        }
        if let Some(url) = &self.settings.endpoint {
            features.require("http-lookup", ENDPOINT)?;
            addrs = fetch_endpoint(url, Duration::from_secs(3)).await?;
        }
        let name_servers = Arc::new(NameServers::new(&addrs));
        if name_servers.list().is_empty() {
            return Err(Error::NoNameServer);
        }
        let ip = minimq_remoting::address::own_ip();
        let instance = self
            .settings
            .instance
            .clone()
            .unwrap_or_else(|| format!("{}#{:016x}", std::process::id(), random::bits()));
        let host = if ip.is_ipv6() {
            format!("[{ip}]")
        } else {
            ip.to_string()
        };
        let remoting_config = ClientConfig {
            connect_timeout: self.connect_timeout,
            silence: self.max_silence,
            serialize: self.serialize,
            tls: self.tls,
            signer: self.credentials.map(CredentialsSource::into_signer),
            ..ClientConfig::default()
        };
        let requests = Arc::new(BrokerRequests::default());
        let remoting = Remoting::with_requests(remoting_config, requests.clone())?;
        let dialler = Dialler {
            name_servers: name_servers.clone(),
            uses_local_addresses: self.uses_local_addresses,
        };
        remoting.set_opener(dialler);
        let core = Core::new(
            self.settings,
            name_servers,
            format!("{host}@{instance}"),
            ip,
            remoting,
        );
        requests.set_core(&core);
        core.start();
        Ok(Client { core })
    }

    fn validate_durations(&mut self) -> Result<()> {
        for (setting, time) in [
            ("request_timeout", &mut self.settings.request_timeout),
            ("connect_timeout", &mut self.connect_timeout),
            ("route_refresh", &mut self.settings.route_refresh_interval),
            ("heartbeat", &mut self.settings.heartbeat_interval),
        ] {
            *time = time_limits::checked(setting, *time)?;
        }
        if self.max_silence > MAX_SILENCE {
            return Err(Error::invalid("max_silence", "must be at most 18 hours"));
        }
        Ok(())
    }

    /// A builder for a client that may be embedded in a server. The client reaches servers in its own process by their
    /// local addresses instead of their advertised ones.
    pub fn inside_server() -> Self {
        Self {
            uses_local_addresses: true,
            ..Self::default()
        }
    }
}

/// Connections, routes and heartbeats, which all producers and consumers of this client share. Cheap to clone.
/// Everything ends when the last clone, producer and consumer is dropped.
#[derive(Clone)]
pub struct Client {
    pub(crate) core: Arc<Core>,
}

impl Client {
    /// A builder with all settings.
    ///
    /// ```no_run
    /// # use minimq_client::*;
    /// # async fn example() -> Result<()> {
    /// let builder = Client::builder().name_servers("127.0.0.1:9876");
    /// let client = builder.credentials(Credentials::new("app", "secret")).build().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn builder() -> ClientBuilder {
        ClientBuilder::default()
    }

    /// A client with the default settings. `name_servers` lists `host:port`, joined by `;`. If it is empty, the
    /// environment variable `NAMESRV_ADDR` is used.
    ///
    /// ```no_run
    /// # use minimq_client::*;
    /// # async fn example() -> Result<()> {
    /// let client = Client::connect("ns1:9876;ns2:9876").await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn connect(name_servers: impl Into<String>) -> Result<Self> {
        Self::builder().name_servers(name_servers).build().await
    }

    /// A producer of `group`.
    ///
    /// ```no_run
    /// # use minimq_client::*;
    /// # async fn example(client: Client) -> Result<()> {
    /// let producer = client.producer("checkout").build().await?;
    /// producer.send(Message::new("orders", "hello")).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn producer(&self, group: impl Into<String>) -> ProducerBuilder {
        ProducerBuilder::new(self.core.clone(), group.into())
    }

    /// A consumer of `group` that calls a handler with each message.
    ///
    /// ```no_run
    /// # use minimq_client::*;
    /// # async fn example(client: Client) -> Result<()> {
    /// let builder = client.push_consumer("billing").subscribe("orders", "*");
    /// let consumer = builder.run(|message| async move { println!("{}", message.id()) }).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn push_consumer(&self, group: impl Into<String>) -> PushConsumerBuilder {
        PushConsumerBuilder::new(self.core.clone(), group.into())
    }

    /// A consumer of `group` that the application polls or reads as a stream.
    ///
    /// ```no_run
    /// # use minimq_client::*;
    /// # async fn example(client: Client) -> Result<()> {
    /// let consumer = client.pull_consumer("reports").subscribe("orders", "*").start().await?;
    /// for message in consumer.poll(std::time::Duration::from_secs(1)).await? {
    ///     println!("{}", message.id());
    /// }
    /// consumer.commit().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn pull_consumer(&self, group: impl Into<String>) -> PullConsumerBuilder {
        PullConsumerBuilder::new(self.core.clone(), group.into())
    }

    /// A consumer of `group` that receives and acknowledges single messages.
    ///
    /// ```no_run
    /// # use minimq_client::*;
    /// # async fn example(client: Client) -> Result<()> {
    /// let receiver = client.receiver("workers").subscribe("jobs", "*").start().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn receiver(&self, group: impl Into<String>) -> ReceiverBuilder {
        ReceiverBuilder::new(self.core.clone(), group.into())
    }

    /// Administration of the cluster.
    ///
    /// ```no_run
    /// # use minimq_client::*;
    /// # async fn example(client: Client) -> Result<()> {
    /// let route = client.admin().topic_route("orders").await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn admin(&self) -> Admin {
        Admin::new(self.core.clone())
    }

    /// Creates a topic with 8 queues on each broker set, and waits for its route. An existing topic is left unchanged,
    /// so a service can call this at every start. Only a new topic needs the `Create` permission.
    ///
    /// For other settings, or if the name servers know several clusters, call [`Admin::create_topic_in_cluster`].
    ///
    /// ```no_run
    /// # async fn example(client: minimq_client::Client) -> minimq_client::Result<()> {
    /// client.create_topic("Orders").await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// [`Error::NoMaster`] while a broker set is down, unless the cluster has a catalog and another set is running.
    pub async fn create_topic(&self, topic: &str) -> Result<()> {
        self.core.check_open()?;
        let topic = self.core.add_namespace(topic);
        self.admin().create_topic_unless_exists(&topic).await
    }

    /// `ip@instance`, the id of this client at brokers.
    pub fn client_id(&self) -> &str {
        &self.core.client_id
    }

    /// The current name servers.
    pub fn name_servers(&self) -> Vec<String> {
        let list = self.core.name_servers.list();
        list.iter().map(ToString::to_string).collect()
    }

    /// Replaces the name servers.
    pub fn set_name_servers(&self, addrs: &str) {
        self.core.name_servers.replace(addrs);
    }

    /// The current queues of a topic, from a name server.
    pub async fn route(&self, topic: &str) -> Result<crate::routes::route::Route> {
        self.core.fetch_route(&self.core.add_namespace(topic)).await
    }

    /// Shuts down all consumers and producers of this client, then closes all connections.
    ///
    /// Cancel safe: once polled, the shutdown goes on in its own task. Every caller waits for its end.
    ///
    /// ```no_run
    /// # use minimq_client::*;
    /// # async fn example(client: Client) -> Result<()> {
    /// tokio::signal::ctrl_c().await.ok();
    /// client.shutdown().await;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn shutdown(&self) {
        self.core.shutdown().await;
    }
}

impl std::fmt::Debug for Client {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Client")
            .field("client_id", &self.core.client_id)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod missing_features;

#[cfg(test)]
mod tests {
    use super::*;

    /// An endpoint that returns these answers in turn, and then repeats the last one.
    async fn endpoint(answers: &'static [&'static str]) -> String {
        use tokio::io::{AsyncReadExt, AsyncWriteExt};
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/nsaddr", listener.local_addr().unwrap());
        tokio::spawn(async move {
            let mut turn = 0;
            while let Ok((mut stream, _)) = listener.accept().await {
                let answer = answers[turn.min(answers.len() - 1)];
                turn += 1;
                let _ = stream.read(&mut [0; 1024]).await;
                let _ = stream.write_all(answer.as_bytes()).await;
            }
        });
        url
    }

    #[tokio::test]
    async fn an_endpoint_is_asked_again_and_a_bad_answer_changes_nothing() {
        assert_eq!(
            ClientBuilder::default().settings.endpoint_period,
            Duration::from_secs(120)
        );
        let url = endpoint(&[
            "HTTP/1.1 200 OK\r\n\r\n127.0.0.1:1",
            "HTTP/1.1 500 No\r\n\r\n127.0.0.1:2",
            "",
            "HTTP/1.1 200 OK\r\n\r\n127.0.0.1:3;127.0.0.1:1",
        ]);
        let mut builder = Client::builder().name_server_endpoint(url.await);
        builder.settings.endpoint_period = Duration::from_millis(5);
        let client = builder.build().await.unwrap();
        loop {
            match &*client.name_servers() {
                [one] => assert_eq!(one, "127.0.0.1:1"),
                many => break assert_eq!(many, ["127.0.0.1:3", "127.0.0.1:1"]),
            }
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        let unreachable = Client::builder().name_server_endpoint("http://127.0.0.1:1/x");
        let error = unreachable.build().await.unwrap_err();
        assert!(
            error.to_string().contains("http://127.0.0.1:1/x"),
            "{error}"
        );
    }

    #[tokio::test]
    async fn a_client_is_known_by_its_instance_and_its_name_servers_can_be_replaced() {
        let client = Client::builder()
            .name_servers("127.0.0.1:1")
            .instance("one");
        let client = client.build().await.unwrap();
        assert!(client.client_id().ends_with("@one"));
        client.set_name_servers("127.0.0.1:2;127.0.0.1:3");
        assert_eq!(client.name_servers(), ["127.0.0.1:2", "127.0.0.1:3"]);
    }

    #[tokio::test]
    async fn without_a_name_server_there_is_no_client() {
        if std::env::var_os("NAMESRV_ADDR").is_none() {
            assert!(matches!(
                Client::connect("").await,
                Err(Error::NoNameServer)
            ));
        }
    }

    #[tokio::test]
    async fn client_ids_of_one_process_differ() {
        let one = Client::connect("127.0.0.1:1").await.unwrap();
        let two = Client::connect("127.0.0.1:1").await.unwrap();
        assert_ne!(one.client_id(), two.client_id());
        assert!(one.client_id().contains('@'));
    }
}
