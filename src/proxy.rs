//! A proxy that runs beside a broker, with that broker's keys. It needs the feature `proxy`.

pub(crate) use role::{INSIDE_BROKER, Running, start};

#[cfg(feature = "proxy")]
mod role {
    use std::io::ErrorKind;

    use minimq_broker::{BrokerConfig, StartProxy};
    use minimq_common::config::{Section, Sources};
    use minimq_common::ready;
    use minimq_proxy::{Proxy, ProxyConfig, StartError};

    pub(crate) use minimq_proxy::Running;

    /// For `mqbroker --enable-proxy`.
    pub(crate) const INSIDE_BROKER: Option<StartProxy> = Some(|keys| {
        let running = start(keys, false)?;
        ready::announce(format_args!(
            "The proxy listens on {}",
            running.local_addr()
        ));
        Ok((running.monitored(), Box::pin(running.stop())))
    });

    /// Starts a proxy on `grpcServerPort`. With `may_move` it takes a free port if that one is in use.
    pub(crate) fn start(broker: &BrokerConfig, may_move: bool) -> Result<Running, String> {
        let mut sources = Sources::default();
        broker.show(&mut |key, value| {
            let is_shared = ["grpc", "tls."]
                .iter()
                .any(|prefix| key.name.starts_with(prefix))
                || ["namesrvAddr", "bindAddress", "maxMessageSize"].contains(&key.name);
            if let Some(value) = value.filter(|_| is_shared) {
                sources.set_key(key.name, &value);
            }
        });
        if broker.server.use_tls {
            sources.set_key("tls.enable", "true");
        }
        let load =
            |sources: &Sources| ProxyConfig::load(sources).map_err(|error| error.to_string());
        let started = match Proxy::start(&load(&sources)?) {
            Err(StartError::Io(error)) if may_move && error.kind() == ErrorKind::AddrInUse => {
                sources.set_key("grpcServerPort", "0");
                Proxy::start(&load(&sources)?)
            }
            started => started,
        };
        started.map_err(|error| format!("the proxy does not start: {error}"))
    }
}

#[cfg(not(feature = "proxy"))]
mod role {
    use minimq_broker::{BrokerConfig, StartProxy};

    pub(crate) const INSIDE_BROKER: Option<StartProxy> = None;

    /// Cannot exist in this build.
    pub(crate) enum Running {}

    impl Running {
        pub(crate) fn local_addr(&self) -> std::net::SocketAddr {
            match *self {}
        }

        pub(crate) async fn stop(self) {}
    }

    pub(crate) fn start(_: &BrokerConfig, _: bool) -> Result<Running, String> {
        Err(
            "minimq was built without its feature `proxy`: add the feature to the dependency"
                .to_owned(),
        )
    }
}
