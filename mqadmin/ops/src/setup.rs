//! The changes that a starting server makes to its own cluster.

use std::path::Path;

use minimq_client::Credentials;

use crate::cluster_file::apply;
use crate::connection::context::Context;
use crate::connection::target::cluster_or_only;
use crate::failure::Failure;
use crate::operations::catalog::init::Init;
use crate::operations::catalog::join::read_candidate;
use crate::operations::catalog::merge::Difference;

/// How to reach the cluster. Each change returns its warnings.
pub struct Setup {
    pub name_servers: String,
    /// The values of the keys that begin with `tls.`.
    pub tls: Vec<(String, String)>,
    pub account: Option<Credentials>,
}

impl Setup {
    async fn connect(self) -> Result<Context, Failure> {
        Context::without_options(&self.name_servers, self.tls, self.account).await
    }

    /// Does what `mqadmin cluster init` does. The warnings name the sets that need `mqadmin cluster join`.
    pub async fn init_catalog(self) -> Result<Vec<String>, Failure> {
        let cx = &self.connect().await?;
        let cluster = &cluster_or_only(cx, None).await?;
        let init = Init {
            cluster,
            prefer: &[],
            without: &[],
        };
        let failures = init.run(cx).await?.failures;
        Ok([cx.reach.take_warnings(), failures].concat())
    }

    /// Does what `mqadmin cluster join SET --prefer SET` does. The warnings include the differences that it has found.
    pub async fn join_catalog(self, set: &str) -> Result<Vec<String>, Failure> {
        let cx = &self.connect().await?;
        let candidate = read_candidate(cx, set).await?;
        let joined = candidate.join(cx, &[set.to_owned()]).await?;
        let mut warnings = cx.reach.take_warnings();
        warnings.extend(joined.differences.iter().map(Difference::to_string));
        Ok(warnings)
    }

    /// Does what `mqadmin apply -f` does, and fails unless it has made all changes.
    pub async fn apply_file(self, path: &Path) -> Result<Vec<String>, Failure> {
        let cx = &self.connect().await?;
        let allow_loss = false;
        match apply(cx, path, None, allow_loss).await?.failures() {
            [] => Ok(cx.reach.take_warnings()),
            failures => Err(Failure::Refused(failures.join("\n"))),
        }
    }
}
