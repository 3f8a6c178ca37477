//! Starts a gRPC proxy in a broker's process, with that broker's settings. Without the feature `proxy`, the module
//! `role` is a stub.

#[cfg(feature = "proxy")]
pub(crate) use role::host;
pub(crate) use role::{INSIDE_BROKER, Running, start};

#[cfg(feature = "proxy")]
mod role {
    use std::io::ErrorKind;
    use std::path::Path;

    use minimq_broker::{BrokerConfig, LocalBrokers, StartProxy};
    use minimq_common::config::{Config, Origin, Section, Sources, find_key};
    use minimq_common::ready;
    pub(crate) use minimq_proxy::Running;
    use minimq_proxy::{Host, JsonFile, Proxy, ProxyConfig, StartError, Timings, check};

    fn start_beside(
        local: &LocalBrokers,
        config: &Config<ProxyConfig>,
    ) -> Result<Running, StartError> {
        Proxy::start_embedded(config, Timings::default(), &host(Some(local)))
    }

    /// The callbacks with which `mqbroker --enable-proxy` checks and starts its proxy. `json_file` is the proxy's own
    /// configuration file (option `-pc`). It may name the broker's file, which `broker_file` returns.
    pub(crate) const INSIDE_BROKER: Option<StartProxy> = Some(StartProxy {
        broker_file: |json_file| Ok(JsonFile::read(json_file)?.broker_file),
        check: |broker, json_file| {
            check(&load_with_file(broker, json_file)?.get()).map_err(start_error)
        },
        start: |broker, json_file, local| {
            let running =
                start_beside(local, &load_with_file(broker, json_file)?).map_err(start_error)?;
            ready::announce(format_args!(
                "The proxy listens on {}",
                running.local_addr()
            ));
            Ok((running.monitored(), Box::pin(running.drain_and_stop())))
        },
    });

    pub(crate) fn host(local: Option<&LocalBrokers>) -> Host {
        Host {
            release_free_memory: Some(minimq_store::heap::release_free_memory),
            local_brokers: local.map(LocalBrokers::dialer),
        }
    }

    fn start_error(error: impl std::fmt::Display) -> String {
        format!("the proxy does not start: {error}")
    }

    /// Loads the proxy's configuration. The JSON file overrides the broker's file, but not command-line options or
    /// environment variables. The JSON file does not affect the broker itself.
    fn load_with_file(
        broker: &Config<BrokerConfig>,
        json_file: Option<&Path>,
    ) -> Result<Config<ProxyConfig>, String> {
        let mut file_values = JsonFile::read(json_file)?.values;
        let broker_config = broker.to_arc();
        // Drop the file's entries that only repeat a broker setting with the broker's value. The proxy would refuse
        // to start with `aclEnable` or `authenticationEnabled` on, because only brokers authenticate clients.
        broker_config.show(&mut |key, broker_value| {
            let is_broker_setting =
                key.name == "aclEnable" || find_key::<ProxyConfig>(key.name).is_none();
            if is_broker_setting {
                file_values.retain(|(name, value, _)| {
                    name != key.name || broker_value.as_ref() != Some(value)
                });
            }
        });
        let has_certificate = file_values
            .iter()
            .any(|(name, ..)| name == "tls.server.certPath");
        let (from_options_or_environment, inherited) = shared_keys(&broker_config)
            .into_iter()
            // If the JSON file names a certificate, the proxy does not inherit the broker's TLS test mode, which would
            // ignore that certificate.
            .filter(|(name, _)| !(has_certificate && *name == "tls.test.mode.enable"))
            .map(|(name, value)| (name.to_owned(), value, broker.origin(name)))
            .partition(|(_, _, origin)| {
                matches!(origin, Origin::CommandLine | Origin::Environment(_))
            });
        let sources = Sources::default()
            .with_values(inherited)
            .with_values(file_values)
            .with_values(from_options_or_environment);
        let config = ProxyConfig::load(&sources).map_err(start_error)?;
        for warning in config.warnings() {
            tracing::warn!("{warning}");
        }
        Ok(config)
    }

    /// The proxy keys that follow from the broker's configuration, with their values.
    fn shared_keys(broker: &BrokerConfig) -> Vec<(&'static str, String)> {
        let mut shared = Vec::new();
        broker.show(&mut |key, value| {
            let is_shared = ["grpc", "http", "tls."]
                .iter()
                .any(|prefix| key.name.starts_with(prefix))
                || ["namesrvAddr", "bindAddress", "gatewayEnable"].contains(&key.name);
            if let Some(value) = value.filter(|_| is_shared) {
                shared.push((key.name, value));
            }
        });
        shared.push((
            "rocketMQClusterName",
            broker.broker.broker_cluster_name.clone(),
        ));
        shared.push(("gatewayBrokerName", broker.broker.broker_name.clone()));
        if broker.server.use_tls {
            shared.push(("tls.enable", "true".to_owned()));
        }
        shared
    }

    pub(crate) fn start(
        broker: &BrokerConfig,
        local: &LocalBrokers,
        fall_back_to_free_port: bool,
    ) -> Result<Running, String> {
        let mut sources = Sources::default();
        for (name, value) in shared_keys(broker) {
            sources.set_key(name, &value);
        }
        let load =
            |sources: &Sources| ProxyConfig::load(sources).map_err(|error| error.to_string());
        let started = match start_beside(local, &load(&sources)?) {
            Err(StartError::Io(error))
                if fall_back_to_free_port && error.kind() == ErrorKind::AddrInUse =>
            {
                sources.set_key("grpcServerPort", "0");
                start_beside(local, &load(&sources)?)
            }
            started => started,
        };
        started.map_err(start_error)
    }
}

#[cfg(not(feature = "proxy"))]
mod role {
    use minimq_broker::{BrokerConfig, LocalBrokers, StartProxy};

    pub(crate) const INSIDE_BROKER: Option<StartProxy> = None;

    pub(crate) enum Running {}

    impl Running {
        pub(crate) fn local_addr(&self) -> std::net::SocketAddr {
            match *self {}
        }

        pub(crate) fn monitored(&self) -> std::sync::Arc<dyn minimq_common::monitoring::Monitored> {
            match *self {}
        }

        pub(crate) async fn stop(self) {}

        pub(crate) async fn drain_and_stop(self) {}

        pub(crate) fn dismiss_clients(
            &self,
            _: Option<minimq_protocol::report::health::DismissalCause>,
        ) {
        }
    }

    pub(crate) fn start(_: &BrokerConfig, _: &LocalBrokers, _: bool) -> Result<Running, String> {
        Err(
            "minimq was built without its feature `proxy`: add the feature to the dependency"
                .to_owned(),
        )
    }
}
