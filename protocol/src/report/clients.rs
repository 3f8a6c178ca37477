//! The answer with which a broker lists its clients.

use crate::body::body;

body! {
    /// A client that sends heartbeats to the broker, directly or through a proxy.
    #[derive(Eq)]
    #[non_exhaustive]
    pub struct ConnectedClient: Standard {
        /// The account that has signed its heartbeats, if the broker has access control.
        account: Option<String> = "account";
        /// The client's own address, also behind a proxy.
        addr: String = "addr";
        /// The id that the client has chosen.
        client_id: String = "clientId";
        consumer_groups: Vec<String> = "consumerGroups";
        /// The programming language of its library.
        language: String = "language";
        producer_groups: Vec<String> = "producerGroups";
        /// The version of its library.
        version: String = "version";
    }
}

body! {
    /// Answer to GET_CLIENTS.
    #[non_exhaustive]
    pub struct ClientList: Standard, large {
        /// Sorted by client id.
        clients: Vec<ConnectedClient> = "clients";
    }
}
