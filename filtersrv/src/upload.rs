//! Handles `REGISTER_MESSAGE_FILTER_CLASS`, with which a consumer uploads its filter. In repository mode, the request
//! only names the filter.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use minimq_filter_engine::{CompileError, FilterHash};
use minimq_protocol::Command;
use minimq_protocol::code::response;
use minimq_protocol::header::RegisterMessageFilterClassRequest;
use minimq_protocol::message::crc::body_crc;
use minimq_protocol::refusal::RefusalKind;
use minimq_remoting::{Answers, Connection, Responder};
use tokio::sync::OwnedSemaphorePermit;

use crate::active_filter::FilterKey;
use crate::compiler::Compilation;
use crate::filter_registry::UploadInfo;
use crate::refusal::refuse;
use crate::repository::register_class;
use crate::state::State;

const MAX_REMARK_CHARS: usize = 500;
/// The limit for a class name, topic or group.
const MAX_NAME_BYTES: usize = 255;
/// A larger module is hashed on a blocking thread.
const MAX_INLINE_HASH_BYTES: usize = 64 * 1024;
/// One permit of `State::upload_permits` stands for this many bytes.
const PERMIT_BYTES: usize = 1024;
pub(crate) const TOTAL_PERMITS: usize = 128 * 1024;

/// An accepted upload that is not installed yet.
struct Upload {
    key: FilterKey,
    class_name: Arc<str>,
    crc: i32,
    body: Bytes,
    connection: Connection,
    _permit: OwnedSemaphorePermit,
}

pub(crate) fn upload(state: &Arc<State>, command: &Command, answers: &mut Answers<'_>) {
    let id = command.id();
    if !state.config.allow_filter_uploads {
        let remark = "consumers may not upload filters here: deploy the filter with `mqadmin filter deploy`, or start \
                      the nodes with --allow-filter-uploads (for mqfiltersrv: allowFilterUploads=true)";
        return answers.refuse(id, response::SYSTEM_ERROR, remark);
    }
    let header: RegisterMessageFilterClassRequest<'_> = match command.header() {
        Ok(header) => header,
        Err(error) => return answers.refuse(id, response::SYSTEM_ERROR, &error.to_string()),
    };
    let names = [
        ("consumerGroup", header.consumer_group),
        ("topic", header.topic),
        ("className", header.class_name),
    ];
    for (field, name) in names {
        if name.trim().is_empty() || name.len() > MAX_NAME_BYTES {
            let remark = format!("{field} must have 1 to {MAX_NAME_BYTES} bytes");
            return answers.refuse(id, response::SYSTEM_ERROR, &remark);
        }
    }
    let key = FilterKey {
        topic: header.topic.into(),
        group: header.consumer_group.into(),
    };
    let is_repository_mode = !state.config.client_upload_filter_class_enable;
    if is_repository_mode {
        return match register_class(state, &key, header.class_name) {
            Ok(()) => answers.answer(id, Command::response(id, response::SUCCESS)),
            Err(remark) => answers.refuse(id, response::SYSTEM_ERROR, &remark),
        };
    }
    if let Err(remark) = check_body(&header, &command.body) {
        return answers.refuse(id, response::SYSTEM_ERROR, &remark);
    }
    let permit_count = command
        .body
        .len()
        .div_ceil(PERMIT_BYTES)
        .clamp(1, TOTAL_PERMITS) as u32;
    let Ok(permit) = state
        .upload_permits
        .clone()
        .try_acquire_many_owned(permit_count)
    else {
        let remark = "[OVERLOAD]system busy: too many bytes of modules wait to be compiled; upload again later";
        return answers.refuse(id, response::SYSTEM_BUSY, remark);
    };
    let upload = Upload {
        key,
        class_name: header.class_name.into(),
        crc: header.class_crc,
        // Copied, so that a waiting upload does not keep the read buffer in memory.
        body: Bytes::copy_from_slice(&command.body),
        connection: answers.connection().clone(),
        _permit: permit,
    };
    let responder = answers.later(id);
    let state = state.clone();
    tokio::spawn(async move { process_upload(&state, upload, responder).await });
}

fn check_body(header: &RegisterMessageFilterClassRequest<'_>, body: &[u8]) -> Result<(), String> {
    if body.is_empty() {
        return Err(
            "registerFilterClass error: the body is empty; it must be a WebAssembly module"
                .to_owned(),
        );
    }
    let crc = body_crc(body);
    // A checksum of 0 means that the client has sent none.
    if header.class_crc != 0 && header.class_crc != crc {
        return Err(format!(
            "registerFilterClass error: classCRC is {}, but that of the body is {crc}",
            header.class_crc
        ));
    }
    Ok(())
}

/// Answers at once if the filter is already in use, as is common because consumers repeat their upload periodically.
async fn process_upload(state: &State, upload: Upload, responder: Responder) {
    let hash = hash_of(&upload.body).await;
    let info = UploadInfo {
        key: upload.key.clone(),
        class_name: upload.class_name.clone(),
        crc: upload.crc,
        hash,
        connection: Some(upload.connection.id()),
    };
    let is_already_installed = {
        let mut registry = state.registry.lock();
        // Never record a closed connection in the registry, because its cleanup may have run already. Checking under
        // the lock is enough: a connection is marked as closed before its cleanup takes the lock.
        !upload.connection.is_closed() && registry.refresh_if_known(&info, Instant::now())
    };
    if is_already_installed {
        state.uploaded.notify_waiters();
        return respond_success(responder);
    }
    let mut compilation = match state.compiler.compile(hash, upload.body.clone()) {
        Ok(compilation) => compilation,
        Err(busy) => return responder.refuse(response::SYSTEM_BUSY, &busy.to_string()),
    };
    let wait = Duration::from_millis(state.config.filter_compile_wait);
    match tokio::time::timeout(
        wait,
        install_when_compiled(state, &upload, info.clone(), &mut compilation),
    )
    .await
    {
        Ok(Ok(())) => respond_success(responder),
        Ok(Err(NotInstalled { remark, kind })) => refuse(responder, remark, kind),
        Err(_timed_out) => {
            let remark = format!(
                "compiling, upload again: the module {hash} is not compiled after {wait:?}"
            );
            refuse(responder, remark, Some(RefusalKind::FilterPending));
            // The filter is still put in use once it is compiled.
            let _ = install_when_compiled(state, &upload, info, &mut compilation).await;
        }
    }
}

fn respond_success(responder: Responder) {
    responder.respond_head(
        response::SUCCESS,
        None,
        None::<&minimq_protocol::NoHeader>,
        &[],
    );
}

pub(crate) async fn hash_of(body: &Bytes) -> FilterHash {
    if body.len() <= MAX_INLINE_HASH_BYTES {
        return FilterHash::of(body);
    }
    let shared = body.clone();
    match tokio::task::spawn_blocking(move || FilterHash::of(&shared)).await {
        Ok(hash) => hash,
        Err(_) => FilterHash::of(body),
    }
}

/// What the consumer is told about an upload that has failed.
struct NotInstalled {
    remark: String,
    kind: Option<RefusalKind>,
}

async fn install_when_compiled(
    state: &State,
    upload: &Upload,
    mut info: UploadInfo,
    compilation: &mut Compilation,
) -> Result<(), NotInstalled> {
    let compiled = compilation.wait().await;
    let (key, class_name) = (&upload.key, &upload.class_name);
    let now = Instant::now();
    let mut registry = state.registry.lock();
    let installed = match &compiled {
        Ok(filter) => {
            // As in `process_upload`, a closed connection must not be recorded.
            if upload.connection.is_closed() {
                info.connection = None;
            }
            registry
                .install(&info, filter, now)
                .map_err(|error| error.to_string())
        }
        Err(error) => Err(error.to_string()),
    };
    if let Err(reason) = installed {
        registry.record_refusal(key, reason.clone(), now);
        drop(registry);
        tracing::warn!(%key, %class_name, reason, "upload refused");
        let remark = format!("registerFilterClass error: {reason}, {key} ClassName: {class_name}");
        // A module that has compiled lacks only room in the registry.
        let may_succeed_later = matches!(compiled, Ok(_) | Err(CompileError::Busy(_)));
        return Err(NotInstalled {
            remark: remark.chars().take(MAX_REMARK_CHARS).collect(),
            kind: may_succeed_later.then_some(RefusalKind::FilterPending),
        });
    }
    let hashes = registry.recent_hashes(key, now);
    drop(registry);
    state.uploaded.notify_waiters();
    tracing::info!(%key, %class_name, hash = %info.hash, bytes = upload.body.len(), "filter in use");
    if hashes.len() > 1 {
        tracing::warn!(
            %key, ?hashes,
            "members of the group use different filters: in clustering a message that one of them drops is lost to all"
        );
    }
    Ok(())
}
