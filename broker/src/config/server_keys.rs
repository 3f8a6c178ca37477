//! The broker's network configuration keys (`NettyServerConfig` of RocketMQ 4.9.8).

use minimq_common::access_address::AccessAddress;

use super::BrokerConfig;

minimq_common::config! {
    /// The sockets' keys.
    pub struct ServerKeys {
        /// Port for clients. The broker also listens on this port minus 2 (the VIP channel), where it does not serve
        /// pulls. Change the port to run several brokers on one machine. A change at run time is advertised in routes,
        /// but the broker listens on the old port until it restarts.
        listen_port: u16 = 10911, "listenPort", mutable;
        /// The `HOST:PORT` at which RocketMQ's classic clients reach the proxies of this set, such as a balancer or a
        /// mapped port. Routes from the proxy's port name the master's value. Each set needs its own.
        access_address: Option<AccessAddress> = None, "remotingAccessAddr", mutable;
        /// Threads that read and write frames.
        server_worker_threads: i64 = 8, "serverWorkerThreads",
            ignored("requests run on their connection's task; there are no thread pools");
        /// Threads for requests without their own pool.
        server_callback_executor_threads: i64 = 0, "serverCallbackExecutorThreads",
            ignored("requests run on their connection's task; there are no thread pools");
        /// Threads that wait for sockets.
        server_selector_threads: i64 = 3, "serverSelectorThreads",
            ignored("requests run on their connection's task; there are no thread pools");
        /// Maximum number of concurrent one-way calls to clients.
        server_oneway_semaphore_value: i64 = 256, "serverOnewaySemaphoreValue",
            ignored("the transport has its own limits");
        /// Maximum number of concurrent calls to clients.
        server_async_semaphore_value: i64 = 64, "serverAsyncSemaphoreValue",
            ignored("the transport has its own limits");
        /// Closes a connection after this time without data, s.
        server_channel_max_idle_time_seconds: i64 = 120, "serverChannelMaxIdleTimeSeconds", range(0..=i64::MAX);
        /// Send buffer of a socket, bytes.
        server_socket_snd_buf_size: i64 = 0, "serverSocketSndBufSize", ignored("the transport has its own limits");
        /// Receive buffer of a socket, bytes.
        server_socket_rcv_buf_size: i64 = 0, "serverSocketRcvBufSize", ignored("the transport has its own limits");
        /// Number of bytes waiting for a socket at which it counts as full.
        write_buffer_high_water_mark: i64 = 0, "writeBufferHighWaterMark", ignored("the transport has its own limits");
        /// Number of bytes waiting for a socket at which it counts as free again.
        write_buffer_low_water_mark: i64 = 0, "writeBufferLowWaterMark", ignored("the transport has its own limits");
        /// Maximum number of connections that wait to be accepted.
        server_socket_backlog: i64 = 1024, "serverSocketBacklog", ignored("the transport has its own limits");
        /// Pools buffers of connections.
        server_pooled_byte_buf_allocator_enable: bool = true, "serverPooledByteBufAllocatorEnable",
            ignored("the transport has its own limits");
        /// Uses epoll directly.
        use_epoll_native_selector: bool = false, "useEpollNativeSelector", ignored("the transport has its own limits");
        /// Threads for calls to name servers.
        client_worker_threads: i64 = 4, "clientWorkerThreads",
            ignored("requests run on their connection's task; there are no thread pools");
        /// Threads for answers of name servers.
        client_callback_executor_threads: i64 = 0, "clientCallbackExecutorThreads",
            ignored("requests run on their connection's task; there are no thread pools");
        /// Maximum number of concurrent one-way calls to name servers.
        client_oneway_semaphore_value: i64 = 65_535, "clientOnewaySemaphoreValue",
            ignored("the transport has its own limits");
        /// Maximum number of concurrent calls to name servers.
        client_async_semaphore_value: i64 = 65_535, "clientAsyncSemaphoreValue",
            ignored("the transport has its own limits");
        /// Time limit for connecting to a name server, ms.
        connect_timeout_millis: i64 = 3000, "connectTimeoutMillis", ignored("the transport has its own limits");
        /// Time after which a connection counts as dead, ms.
        channel_not_active_interval: i64 = 60_000, "channelNotActiveInterval",
            ignored("without effect in RocketMQ 4.9.8 too");
        /// Closes a connection to a name server after this time without data, s.
        client_channel_max_idle_time_seconds: i64 = 120, "clientChannelMaxIdleTimeSeconds",
            ignored("the transport has its own limits");
        /// Send buffer towards name servers, bytes.
        client_socket_snd_buf_size: i64 = 0, "clientSocketSndBufSize", ignored("the transport has its own limits");
        /// Receive buffer towards name servers, bytes.
        client_socket_rcv_buf_size: i64 = 0, "clientSocketRcvBufSize", ignored("the transport has its own limits");
        /// Pools buffers towards name servers.
        client_pooled_byte_buf_allocator_enable: bool = false, "clientPooledByteBufAllocatorEnable",
            ignored("without effect in RocketMQ 4.9.8 too");
        /// Closes the connection to a name server that does not answer in time.
        client_close_socket_if_timeout: bool = true, "clientCloseSocketIfTimeout",
            ignored("the transport has its own limits");
        /// Has the same effect as `tls.enable`.
        use_tls: bool = false, "useTLS";
    }
}

impl BrokerConfig {
    /// Whether clients need neither an account nor a certificate.
    pub(crate) fn allows_anonymous(&self) -> bool {
        !self.broker.acl_enable && !self.users.authentication_enabled && !self.tls_auth_client
    }

    pub(crate) fn check_access_address(&self) -> Result<(), String> {
        if self.server.access_address.is_some() && !self.grpc.gateway_enable {
            return Err("--advertise and remotingAccessAddr have no effect with gatewayEnable=false: remove one of \
                        them".to_owned());
        }
        Ok(())
    }
}
