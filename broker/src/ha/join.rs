//! The replication handshake between a mini-MQ slave (`join`) and its master (`admit`):
//!
//! 1. The slave sends the offset −1, and the master answers with a `Greeting`, which has a random challenge.
//! 2. The slave sends `Join`, which says who it is. If it has an account, it signs this frame and the challenge.
//! 3. The master describes its commit log in `MasterLog`, and `join` returns. The master may instead send `Refuse`. Or
//!    it sends `Restore`, if it must first copy the end of its log back from a slave after a power cut.
//! 4. The caller of `join` compares the logs, and requests an offset with `StartAt`. The master registers the slave.

use std::hash::{BuildHasher, Hasher, RandomState};
use std::io::IoSlice;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use minimq_protocol::replication::release;
use minimq_protocol::wire::signature::Proof;
use minimq_store::{EpochsContent, Member, StoreError, StoreRole};
use tokio::io::AsyncReadExt;

use super::exchange::{
    ConnectionError, FrameReader, ReadHalf, WriteHalf, send, send_offset, write_all,
};
use super::frame::{Challenge, Frame, Greeting, Join, MasterFeatures, MasterLog};
use super::slave_access::{SlaveAccount, may_replicate};
use super::{Replication, blocking};
use crate::base::{LogStream, may_block};

/// A mini-MQ master sends its greeting at once, and a RocketMQ 4.9.8 master sends none. After this time, the slave
/// assumes a RocketMQ master.
const GREETING_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug, thiserror::Error)]
pub(crate) enum JoinError {
    #[error(transparent)]
    Connection(#[from] ConnectionError),
    /// The reason, which the master also sends to the slave.
    #[error("{0}")]
    Refused(String),
    #[error("it had a power cut, and first gets the end of its log back from its slaves")]
    MasterRestores,
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl From<std::io::Error> for JoinError {
    fn from(error: std::io::Error) -> Self {
        Self::Connection(error.into())
    }
}

fn random_challenge() -> Challenge {
    let mut challenge = Challenge::default();
    for part in challenge.chunks_exact_mut(8) {
        // `RandomState` is seeded from the system's random number source, so the hash of no input is unpredictable.
        let random = RandomState::new().build_hasher().finish();
        part.copy_from_slice(&random.to_ne_bytes());
    }
    challenge
}

impl Replication {
    /// Returns `None` if the master is RocketMQ 4.9.8, which still waits for a real offset.
    pub(super) async fn join(
        self: &Arc<Self>,
        stream: &mut LogStream,
    ) -> Result<Option<MasterLog>, JoinError> {
        send_offset(stream, -1).await?;
        let mut greeting = [0; Greeting::LEN];
        let received_len =
            match tokio::time::timeout(GREETING_TIMEOUT, stream.read(&mut greeting)).await {
                Err(_) => return Ok(None),
                Ok(Ok(0)) => return Err(ConnectionError::Closed.into()),
                Ok(read) => read?,
            };
        let read_rest = tokio::time::timeout(
            self.timings.handshake_step,
            stream.read_exact(&mut greeting[received_len..]),
        );
        read_rest
            .await
            .map_err(|_| ConnectionError::Silent(self.timings.handshake_step))??;
        let greeting =
            Greeting::decode(&greeting).ok_or(ConnectionError::Unexpected("a greeting"))?;
        let replication = self.clone();
        let (epoch_state, needs_snapshot) = blocking(move || {
            // `take_part` returns the store's replication state, and creates that state on first use.
            let epoch_state = replication.store.log_store().take_part(StoreRole::Slave)?;
            let needs_snapshot =
                replication.log.end() > 0 && !replication.log.journal.has_snapshot();
            Ok((epoch_state, needs_snapshot))
        })
        .await?;
        let account = self.account.as_ref();
        let join = Join {
            member: Member {
                broker_id: self.identity.id,
                store_id: epoch_state.store_id,
            },
            newest_epoch: epoch_state.newest_seen,
            broker_name: self.identity.name.clone(),
            access_key: account.map_or_else(String::new, |a| a.access_key().to_owned()),
            needs_snapshot,
            wants_users: self.users.is_some(),
            log_file_size: self.store.log().file_size(),
        };
        let proof = account.map_or(Proof::default(), |account| {
            account.prove(&join.bytes_to_sign(&greeting.challenge))
        });
        send(stream, &Frame::Join(join, proof)).await?;
        match FrameReader::default()
            .next(stream, self.timings.handshake_step)
            .await?
        {
            Frame::MasterLog(log) => Ok(Some(log)),
            Frame::Refuse(reason) => Err(JoinError::Refused(reason)),
            Frame::Restore => Err(JoinError::MasterRestores),
            _ => Err(ConnectionError::Unexpected("what its log contains").into()),
        }
    }

    /// Returns the slave's start offset and its account. A refused slave is sent the reason.
    pub(super) async fn admit(
        &self,
        peer: SocketAddr,
        (reader, writer): (&mut ReadHalf<'_>, &mut WriteHalf<'_>),
        frames: &mut FrameReader,
    ) -> Result<(i64, SlaveAccount), JoinError> {
        let admitted = self.shake_hands(peer, reader, writer, frames).await;
        if let Err(JoinError::Refused(reason)) = &admitted {
            send(writer, &Frame::Refuse(reason.clone())).await?;
        }
        admitted
    }

    async fn shake_hands(
        &self,
        peer: SocketAddr,
        reader: &mut ReadHalf<'_>,
        writer: &mut WriteHalf<'_>,
        frames: &mut FrameReader,
    ) -> Result<(i64, SlaveAccount), JoinError> {
        let challenge = random_challenge();
        write_all(
            writer,
            &mut [IoSlice::new(&Greeting { challenge }.encode())],
        )
        .await?;
        let Frame::Join(join, proof) = frames.next(reader, self.timings.handshake_step).await?
        else {
            return Err(ConnectionError::Unexpected("its name and account").into());
        };
        let account = SlaveAccount {
            access_key: join.access_key.clone(),
            signed_bytes: join.bytes_to_sign(&challenge),
            proof,
            wants_users: join.wants_users,
        };
        self.validate_join(peer, &join, &account)
            .map_err(JoinError::Refused)?;
        let store = self.store.clone();
        let epoch_state = blocking(move || store.log_store().take_part(StoreRole::Master)).await?;
        self.refuse_if_outdated(&join, &epoch_state)?;
        if self.log.must_restore() {
            return Err(self.restore_or_refuse(&join, &epoch_state));
        }
        let log = self.store.log();
        let mut master_log = self.describe_log(StoreRole::Master).await?;
        master_log.features = MasterFeatures {
            checks_forwarded: true,
            is_recent: true,
            has_short_lease: self.role.quick_failover,
        };
        send(writer, &Frame::MasterLog(master_log)).await?;
        let start_offset = match frames.next(reader, self.timings.handshake_step).await? {
            Frame::StartAt { offset, is_recent } => {
                if !is_recent {
                    self.check_slave_release(peer, join.member.broker_id)
                        .await?;
                }
                offset
            }
            Frame::LacksConfirmed(at) => {
                may_block(|| self.handle_missing_confirmed_records(peer, at));
                return Err(ConnectionError::Closed.into());
            }
            _ => return Err(ConnectionError::Unexpected("the offset to begin with").into()),
        };
        let first = log.min_offset().get().max(0);
        let end = log.max_offset().get();
        if !(first..=end).contains(&start_offset) {
            return Err(JoinError::Refused(format!(
                "the slave requests offset {start_offset}, but the master's log goes from {first} to {end}"
            )));
        }
        self.role.files.save_set_name(&self.identity.name);
        if join.needs_snapshot {
            self.log.request_snapshot();
        }
        // `add` uses the end of the slave's log only for a RocketMQ slave.
        let unused_slave_end = start_offset;
        self.slaves
            .add(peer, Some(join.member), unused_slave_end, start_offset)
            .map_err(|error| JoinError::Refused(error.to_string()))?;
        Ok((start_offset, account))
    }

    /// Refuses a slave that has followed a newer master. With elections, that is any slave with a higher epoch. With
    /// configured roles, the epoch also rises at each restart of the master, so `is_outdated_by` looks for a newer
    /// generation, which only a promotion begins.
    fn refuse_if_outdated(
        &self,
        join: &Join,
        epoch_state: &EpochsContent,
    ) -> Result<(), JoinError> {
        let master_is_outdated = if self.role.uses_elections() {
            join.newest_epoch > epoch_state.newest_seen
        } else {
            epoch_state.is_outdated_by(join.newest_epoch)
        };
        if master_is_outdated && self.role.uses_elections() {
            return Err(JoinError::Refused(format!(
                "the slave knows epoch {}, and the master's is {}: it had a configured role before, or belongs to \
                 another set. If its messages are of this set, run `mqadmin broker elect {}`: the next epoch is above \
                 both",
                join.newest_epoch, epoch_state.newest_seen, self.identity.name
            )));
        }
        if master_is_outdated {
            return Err(JoinError::Refused(format!(
                "a slave was promoted to master after {}, whose epoch is {}; this slave knows epoch {}. Stop the old \
                 master, and start it with brokerRole=SLAVE and a brokerId of its own",
                self.identity.address, epoch_state.newest_seen, join.newest_epoch
            )));
        }
        Ok(())
    }

    /// Decides whether this master may copy the end of its log back from the joining slave (`MasterRestores`). Normally
    /// any slave will do. With `minInSyncReplicas` above 1, the master accepts only the slaves that were last in sync,
    /// if it knows them. Waiting for them costs nothing, since it could not accept messages alone anyway.
    fn restore_or_refuse(&self, join: &Join, epoch_state: &EpochsContent) -> JoinError {
        let is_joining_slave = |member: &Member| member.store_id == join.member.store_id;
        let restores_from_any_slave =
            epoch_state.in_sync.is_empty() || !self.config.get().waits_indefinitely_for_restore();
        if restores_from_any_slave || epoch_state.in_sync.iter().any(is_joining_slave) {
            return JoinError::MasterRestores;
        }
        let ids: Vec<_> = epoch_state
            .in_sync
            .iter()
            .map(|member| member.broker_id)
            .collect();
        JoinError::Refused(format!(
            "the master had a power cut, and needs its last messages from a slave that was in sync (brokerId {ids:?}): \
             start one with its store. If all of them are lost, set minInSyncReplicas=1 on the master until this slave \
             is in sync"
        ))
    }

    pub(super) async fn describe_log(&self, role: StoreRole) -> Result<MasterLog, StoreError> {
        let store = self.store.clone();
        let log = self.store.log();
        let epoch_state = blocking(move || store.log_store().take_part(role)).await?;
        Ok(MasterLog {
            first: log.min_offset().get().max(0),
            end: log.max_offset().get(),
            newest_epoch: epoch_state.newest_seen,
            epochs: epoch_state.epochs,
            features: Default::default(),
            // A slave also describes its log, when its master restores from it.
            journaling_role: Some(self.config.get().store.broker_role)
                .filter(|_| role == StoreRole::Master),
        })
    }

    fn validate_join(
        &self,
        peer: SocketAddr,
        join: &Join,
        account: &SlaveAccount,
    ) -> Result<(), String> {
        if !may_replicate(self.access.as_deref(), peer.ip(), Some(account)) {
            return Err(format!(
                "access control is on, and the slave does not use an admin account of the master (accessKey={}): set \
                 accessKey and secretKey on the slave (with ACL 2.0, innerClientAuthenticationCredentials), or add {} \
                 to globalWhiteRemoteAddresses on the master",
                join.access_key,
                peer.ip()
            ));
        }
        if let Some(users) = self.users.as_ref().filter(|_| account.wants_users) {
            users.check_receiver(account)?;
        }
        let identity = &self.identity;
        if self.config.get().is_slave() {
            return Err(format!(
                "the broker at {} is a slave, not a master",
                identity.address
            ));
        }
        if join.broker_name != identity.name {
            return Err(format!(
                "the slave has brokerName={}, the master {}: they must be the same",
                join.broker_name, identity.name
            ));
        }
        let own_size = self.store.log().file_size();
        let size = join.log_file_size;
        if size == 0 {
            return Err(release::too_old(
                &format!("the slave at {peer}"),
                release::BEFORE_0_1_5,
            ));
        }
        if size != own_size {
            return Err(format!(
                "the slave has mappedFileSizeCommitLog={size}, the master {own_size}: start the slave with the \
                 master's mappedFileSizeCommitLog and an empty store"
            ));
        }
        Ok(())
    }
}
