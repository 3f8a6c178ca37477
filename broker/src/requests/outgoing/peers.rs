//! The network implementation of the `Peers` trait, which documents each call.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use minimq_common::config::Config;
use minimq_protocol::Command;
use minimq_protocol::body::{
    BrokerData, BrokerReplicasInfo, ClusterInfo, ConsumeStats, ConsumerOffsetWrapper,
    DamagedRecordList, DataVersion, DeployedFilters, FilterAttachment, KvTable, TopicRouteData,
};
use minimq_protocol::catalog::map::announces_catalog;
use minimq_protocol::catalog::sets::MembershipReport;
use minimq_protocol::code::{request, response};
use minimq_protocol::gateway::{ACCESS_ADDRESS, OPEN_ACCESS_FIELD};
use minimq_protocol::header::fingerprint::FINGERPRINT_FIELD;
use minimq_protocol::header::{
    CANNOT_WRITE, FilterVersionRequest, GetConsumeStatsRequest, GetRouteInfoRequest,
    GetTopicStatsInfoRequest, HEARTBEAT_TIMEOUT_FIELD, HandOverRequest, HandOverResponse,
    MASTER_ADDRESS_FIELD, MASTER_EPOCH, NAME_SERVER_COUNT_FIELD, NAME_SERVER_TIME,
    QueryConsumerOffsetRequest, QueryDataVersionRequest, QueryDataVersionResponse, REPLACED_MASTER,
    ReadLogRequest, RegisterBrokerRequest, RegisterBrokerResponse, ReportMemberRequest,
    ReportMemberResponse, STARTED_MS_AGO_FIELD, STRICT_END_FIELD, TAKES_PARTS,
    UnRegisterBrokerRequest,
};
use minimq_protocol::replication::member_health::{
    HEALTH_FIELD, UNHEALTHY_MEMBERS_FIELD, UnhealthyMembers,
};
use minimq_remoting::{Client, NameServers, local_address};
use tokio::net::TcpStream;

use super::epoch_history;
use super::name_servers::ConfiguredNameServers;
use crate::base::{
    Call, HeartbeatAnswer, HeartbeatExtras, LogHistory, LogStream, MasterTable, PeerError, Peers,
    RegistrationAnswer, RegistrationExtras, Target, TopicReader, TopicReaders,
};
use crate::config::BrokerConfig;

/// A field of the answer to `GET_DEPLOYED_FILTERS`: how many filter attachments were left out, because the caller may
/// not see them.
pub(crate) const HIDDEN_ATTACHMENTS: &str = "hiddenAttachments";
/// A field of `GET_ALL_CONSUMER_OFFSET`: the topics to list, separated by `;`. A broker that does not know the field
/// answers with all topics.
pub(crate) const TOPIC_LIST: &str = "topicList";
/// A field of `GET_ALL_CONSUMER_OFFSET`: this is the sender's first request to the receiver, which may not know the
/// sender's set yet.
pub(crate) const FIRST_CONTACT_FIELD: &str = "greeting";
/// A field of the answer to a request with [`TOPIC_LIST`]: offsets were left out, because the caller may not see them.
pub(crate) const HIDDEN_OFFSETS: &str = "hiddenOffsets";
/// A field of the answer to a request with [`TOPIC_LIST`]: the answering broker is not the master.
pub(crate) const FROM_SLAVE: &str = "fromSlave";

pub(crate) struct RemotePeers(pub(crate) Client);

pub(super) struct Attachments {
    pub(super) visible: Vec<FilterAttachment>,
    /// The number of further attachments, which this broker's account may not see.
    pub(super) hidden: usize,
}

impl RemotePeers {
    pub(super) fn attachments(&self, broker: Target<'_>) -> Call<Attachments> {
        self.call(
            broker,
            Command::request(request::GET_DEPLOYED_FILTERS),
            |answer| {
                let filters = DeployedFilters::from_json(&answer.body).map_err(malformed_answer)?;
                let hidden = answer.ext.get(HIDDEN_ATTACHMENTS);
                Ok(Attachments {
                    visible: filters
                        .attached
                        .into_iter()
                        .map(|attached| attached.attachment)
                        .collect(),
                    hidden: hidden.and_then(|count| count.parse().ok()).unwrap_or(0),
                })
            },
        )
    }

    fn call_accepting_any_code<T>(
        &self,
        target: Target<'_>,
        request: Command,
        parse_answer: impl FnOnce(Command) -> Result<T, PeerError> + Send + 'static,
    ) -> Call<T> {
        let client = self.0.clone();
        let address = target.address.to_owned();
        let timeout = target.timeout;
        Box::pin(async move { parse_answer(client.call(&address, request, timeout).await?) })
    }

    /// Any response code but success is an error.
    fn call<T>(
        &self,
        target: Target<'_>,
        request: Command,
        parse_answer: impl FnOnce(Command) -> Result<T, PeerError> + Send + 'static,
    ) -> Call<T> {
        self.call_accepting_any_code(target, request, |answer| match answer.code {
            response::SUCCESS => parse_answer(answer),
            _ => Err(refused(&answer)),
        })
    }
}

fn refused(answer: &Command) -> PeerError {
    PeerError::Refused {
        code: answer.code,
        remark: answer.remark().to_owned(),
    }
}

/// The error for an answer that reports success but lacks the expected content.
fn malformed_answer(why: impl std::fmt::Display) -> PeerError {
    PeerError::Refused {
        code: response::SUCCESS,
        remark: why.to_string(),
    }
}

fn runtime_table(answer: Command) -> Result<BTreeMap<String, String>, PeerError> {
    let stats = KvTable::from_json(&answer.body).map_err(malformed_answer)?;
    Ok(stats.table)
}

fn log_range_in(stats: &BTreeMap<String, String>) -> Result<Range<i64>, PeerError> {
    let offset = |key: &str| {
        let offset = stats.get(key).and_then(|text| text.parse::<i64>().ok());
        offset.ok_or_else(|| malformed_answer("its answer has no offsets of its log"))
    };
    // A log without any file begins at -1.
    Ok(offset("commitLogMinOffset")?.max(0)..offset("commitLogMaxOffset")?)
}

impl Peers for RemotePeers {
    fn has_catalog(&self, server: Target<'_>, cluster: &str) -> Call<bool> {
        let cluster = cluster.to_owned();
        self.call(
            server,
            Command::request(request::GET_BROKER_CLUSTER_INFO),
            move |answer| Ok(announces_catalog(&answer, &cluster)),
        )
    }

    fn name_servers(&self, config: Arc<Config<BrokerConfig>>) -> Arc<dyn NameServers> {
        Arc::new(ConfiguredNameServers {
            config,
            client: self.0.clone(),
        })
    }

    fn catalog_membership(&self, broker: Target<'_>) -> Call<MembershipReport> {
        self.call(
            broker,
            Command::request(request::GET_CATALOG_STANDING),
            |answer| MembershipReport::from_json(&answer.body).map_err(malformed_answer),
        )
    }

    fn filter_module(&self, broker: Target<'_>, version: &FilterVersionRequest<'_>) -> Call<Bytes> {
        self.call(
            broker,
            Command::request_with(request::GET_FILTER_MODULE, version),
            |answer| Ok(answer.body),
        )
    }

    fn register(
        &self,
        server: Target<'_>,
        header: &RegisterBrokerRequest<'_>,
        extras: RegistrationExtras<'_>,
        topics: Bytes,
    ) -> Call<RegistrationAnswer> {
        let mut request = Command::request_with(request::REGISTER_BROKER, header)
            // Ask whether the name server accepts incremental registrations. If so, its answer has this field too.
            .with_ext(TAKES_PARTS, "?")
            .with_ext(FINGERPRINT_FIELD, extras.fingerprint)
            .with_body(topics);
        if let Some(address) = extras.master_address {
            request.ext.push(MASTER_ADDRESS_FIELD, address);
        }
        if extras.allows_anonymous {
            request.ext.push(OPEN_ACCESS_FIELD, "true");
        }
        if let Some(address) = extras.access_address {
            request.ext.push(ACCESS_ADDRESS, address);
        }
        if let Some(epoch) = extras.master_epoch {
            request = request.with_ext(MASTER_EPOCH, &epoch.to_string());
        }
        let cluster = header.cluster_name.to_owned();
        self.call_accepting_any_code(server, request, move |answer| {
            let header = answer
                .header::<RegisterBrokerResponse<'_>>()
                .unwrap_or_default();
            Ok(RegistrationAnswer {
                refusal: (answer.code != response::SUCCESS)
                    .then(|| (answer.code, answer.remark().to_owned())),
                accepts_incremental: answer.ext.get(TAKES_PARTS).is_some(),
                replaced_master: answer.ext.get(REPLACED_MASTER).map(str::to_owned),
                master_addr: header.master_addr.map(str::to_owned),
                ha_server_addr: header.ha_server_addr.map(str::to_owned),
                has_catalog: announces_catalog(&answer, &cluster),
                time_ms: answer
                    .ext
                    .get(NAME_SERVER_TIME)
                    .and_then(|time| time.parse().ok()),
                order_configs: KvTable::from_json(&answer.body).ok().map(|body| body.table),
            })
        })
    }

    fn unregister(&self, server: Target<'_>, header: &UnRegisterBrokerRequest<'_>) -> Call<()> {
        self.call(
            server,
            Command::request_with(request::UNREGISTER_BROKER, header),
            |_| Ok(()),
        )
    }

    fn version_differs(
        &self,
        server: Target<'_>,
        header: &QueryDataVersionRequest<'_>,
        local_version: DataVersion,
    ) -> Call<bool> {
        let request = Command::request_with(request::QUERY_DATA_VERSION, header)
            .with_body(local_version.to_wire());
        self.call(server, request, move |answer| {
            let has_changed = answer
                .header::<QueryDataVersionResponse>()
                .map_or(true, |header| header.changed);
            let body_has_other_version =
                DataVersion::from_json(&answer.body).is_ok_and(|version| version != local_version);
            Ok(has_changed || !answer.body.is_empty() && body_has_other_version)
        })
    }

    fn broker_sets(&self, server: Target<'_>) -> Call<BTreeMap<String, BrokerData>> {
        self.call(
            server,
            Command::request(request::GET_BROKER_CLUSTER_INFO),
            |answer| {
                let info = ClusterInfo::from_json(&answer.body);
                Ok(info.map_err(malformed_answer)?.broker_addr_table)
            },
        )
    }

    fn elected_members(&self, server: Target<'_>, set: &str) -> Call<Vec<String>> {
        let names = minimq_protocol::json::encode(&vec![set.to_owned()], BrokerReplicasInfo::WIRE);
        let request = Command::request(request::CONTROLLER_GET_SYNC_STATE_DATA).with_body(names);
        self.call(server, request, |answer| {
            let sets = BrokerReplicasInfo::from_json(&answer.body).map_err(malformed_answer)?;
            let set = sets.replicas_info_table.into_values().next();
            let set = set.ok_or_else(|| malformed_answer("it does not know the set"))?;
            let members = set
                .in_sync_replicas
                .into_iter()
                .chain(set.not_in_sync_replicas);
            Ok(members.map(|member| member.broker_address).collect())
        })
    }

    fn sets_with_topic(&self, server: Target<'_>, topic: &str) -> Call<Vec<String>> {
        let header = GetRouteInfoRequest {
            topic,
            accept_standard_json_only: None,
        };
        let request = Command::request_with(request::GET_ROUTEINFO_BY_TOPIC, &header);
        self.call(server, request, |answer| {
            let route = TopicRouteData::from_json(&answer.body).map_err(malformed_answer)?;
            Ok(route
                .queue_datas
                .into_iter()
                .map(|queues| queues.broker_name)
                .collect())
        })
    }

    fn readers(
        &self,
        broker: Target<'_>,
        topics: &[&str],
        is_first_contact: bool,
    ) -> Call<TopicReaders> {
        let mut request = Command::request(request::GET_ALL_CONSUMER_OFFSET)
            .with_ext(TOPIC_LIST, &topics.join(";"));
        if is_first_contact {
            request.ext.push(FIRST_CONTACT_FIELD, "true");
        }
        self.call(broker, request, |answer| {
            let offsets =
                ConsumerOffsetWrapper::from_json(&answer.body).map_err(malformed_answer)?;
            let names = offsets
                .offset_table
                .keys()
                .filter_map(|key| key.split_once('@'));
            let readers = names.map(|(topic, group)| TopicReader {
                group: group.to_owned(),
                topic: topic.to_owned(),
            });
            Ok(TopicReaders {
                visible: readers.collect(),
                is_partial: answer.ext.contains(HIDDEN_OFFSETS),
                is_from_slave: answer.ext.contains(FROM_SLAVE),
            })
        })
    }

    fn announce_start(
        &self,
        master: Target<'_>,
        reader: &TopicReader,
        age_ms: i64,
        is_strict: bool,
    ) -> Call<()> {
        let header = QueryConsumerOffsetRequest {
            consumer_group: &reader.group,
            topic: &reader.topic,
            ..QueryConsumerOffsetRequest::default()
        };
        let mut request = Command::request_with(request::QUERY_CONSUMER_OFFSET, &header)
            .with_ext(STARTED_MS_AGO_FIELD, &age_ms.to_string());
        if is_strict {
            request = request.with_ext(STRICT_END_FIELD, "true");
        }
        self.call_accepting_any_code(master, request, |answer| match answer.code {
            response::SUCCESS | response::QUERY_NOT_FOUND => Ok(()),
            _ => Err(refused(&answer)),
        })
    }

    fn progress(&self, broker: Target<'_>, reader: &TopicReader) -> Call<ConsumeStats> {
        let header = GetConsumeStatsRequest {
            consumer_group: &reader.group,
            topic: Some(&reader.topic),
            topic_list: None,
        };
        let request = Command::request_with(request::GET_CONSUME_STATS, &header);
        self.call(broker, request, |answer| {
            ConsumeStats::from_json(&answer.body).map_err(malformed_answer)
        })
    }

    fn has_topic(&self, broker: Target<'_>, topic: &str) -> Call<bool> {
        let request = Command::request_with(
            request::GET_TOPIC_STATS_INFO,
            &GetTopicStatsInfoRequest { topic },
        );
        // `SYSTEM_BUSY` says nothing about the topic, so it is an error. Any other refusal counts as "no such topic".
        self.call_accepting_any_code(broker, request, |answer| match answer.code {
            response::SYSTEM_BUSY => Err(refused(&answer)),
            code => Ok(code == response::SUCCESS),
        })
    }

    fn send_heartbeat(
        &self,
        server: Target<'_>,
        report: &ReportMemberRequest<'_>,
        extras: HeartbeatExtras,
    ) -> Call<Option<HeartbeatAnswer>> {
        let mut request = Command::request_with(request::REPORT_MEMBER, report);
        let count = extras.name_server_count.to_string();
        request.ext.push(NAME_SERVER_COUNT_FIELD, &count);
        if let Some(ms) = extras.allowed_silence_ms {
            request.ext.push(HEARTBEAT_TIMEOUT_FIELD, &ms.to_string());
        }
        if extras.cannot_write {
            request.ext.push(CANNOT_WRITE, "true");
        }
        let health = extras.health.to_wire();
        request
            .ext
            .push(HEALTH_FIELD, &String::from_utf8_lossy(&health));
        self.call(server, request, |answer| {
            let owned = |text: Cow<'_, str>| Cow::Owned(text.into_owned());
            let header = answer.header::<ReportMemberResponse<'_>>().ok();
            let header = header.map(|header| ReportMemberResponse {
                epoch: header.epoch,
                master_broker_id: header.master_broker_id,
                master_addr: header.master_addr.map(owned),
                ha_server_addr: header.ha_server_addr.map(owned),
                in_sync: owned(header.in_sync),
                version: header.version,
                member_count: header.member_count,
                step_down: header.step_down,
                time: header.time,
            });
            let field = answer.ext.get(UNHEALTHY_MEMBERS_FIELD);
            let unhealthy_members =
                field.and_then(|json| UnhealthyMembers::from_json(json.as_bytes()).ok());
            Ok(header.map(|header| HeartbeatAnswer {
                header,
                unhealthy_members,
            }))
        })
    }

    fn hand_over(&self, master: Target<'_>, step: &HandOverRequest<'_>) -> Call<i64> {
        self.call(
            master,
            Command::request_with(request::HAND_OVER, step),
            |answer| {
                let header = answer.header::<HandOverResponse>();
                Ok(header.map_err(malformed_answer)?.log_end)
            },
        )
    }

    fn runtime_info(&self, broker: Target<'_>) -> Call<BTreeMap<String, String>> {
        let request = Command::request(request::GET_BROKER_RUNTIME_INFO);
        self.call(broker, request, runtime_table)
    }

    fn table(&self, master: Target<'_>, table: MasterTable) -> Call<Bytes> {
        let code = match table {
            MasterTable::Topics => request::GET_ALL_TOPIC_CONFIG,
            MasterTable::Groups => request::GET_ALL_SUBSCRIPTIONGROUP_CONFIG,
            MasterTable::Offsets => request::GET_ALL_CONSUMER_OFFSET,
            MasterTable::DelayOffsets => request::GET_ALL_DELAY_OFFSET,
            MasterTable::Settings => request::GET_BROKER_CONFIG,
        };
        self.call(master, Command::request(code), |answer| Ok(answer.body))
    }

    fn connect_for_log(&self, address: &str) -> BoxFuture<'static, io::Result<LogStream>> {
        let client = self.0.clone();
        let address = address.to_owned();
        Box::pin(async move {
            // If the master runs in this process, dial its listening socket instead of its advertised address.
            let stream = match local_address(&address) {
                Some(local) => TcpStream::connect(local).await?,
                None => TcpStream::connect(&address).await?,
            };
            stream.set_nodelay(true)?;
            Ok(Box::new(client.secure(&address, stream).await?) as LogStream)
        })
    }

    fn log_range(&self, broker: Target<'_>) -> Call<Range<i64>> {
        let stats = self.runtime_info(broker);
        Box::pin(async move { log_range_in(&stats.await?) })
    }

    fn log_epoch(&self, broker: Target<'_>) -> Call<Option<i64>> {
        let stats = self.runtime_info(broker);
        Box::pin(async move {
            Ok(stats
                .await?
                .get("commitLogEpoch")
                .and_then(|epoch| epoch.parse().ok()))
        })
    }

    fn log_history(&self, broker: Target<'_>) -> Call<LogHistory> {
        let request =
            Command::request(request::GET_BROKER_RUNTIME_INFO).with_ext(epoch_history::KEY, "true");
        self.call(broker, request, |answer| {
            let stats = runtime_table(answer)?;
            let epochs = stats
                .get(epoch_history::KEY)
                .map_or(Some(Vec::new()), |text| epoch_history::decode(text));
            Ok(LogHistory {
                range: log_range_in(&stats)?,
                epochs: epochs.ok_or_else(|| malformed_answer("no log can have its epochs"))?,
            })
        })
    }

    fn damaged_ranges(&self, broker: Target<'_>) -> Call<Vec<Range<i64>>> {
        self.call(
            broker,
            Command::request(request::GET_DAMAGED_RECORDS),
            |answer| {
                let list = DamagedRecordList::from_json(&answer.body).map_err(malformed_answer)?;
                Ok(list.records.iter().map(|part| part.from..part.to).collect())
            },
        )
    }

    fn read_log(&self, broker: Target<'_>, range: Range<i64>) -> Call<Bytes> {
        let header = ReadLogRequest {
            offset: range.start,
            length: range.end - range.start,
        };
        self.call(
            broker,
            Command::request_with(request::READ_LOG, &header),
            |answer| Ok(answer.body),
        )
    }
}
