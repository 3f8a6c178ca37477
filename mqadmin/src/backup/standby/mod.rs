//! The `standby` commands. A standby's folder has the form of an unfinished restore, so no broker can open it.
//!
//! `follow` runs a round once a second. `promote` fences the source, and finishes the restore. `drill` rehearses a
//! promotion: it builds a separate store, and changes neither the standby nor the source.

mod round;
mod state;

use std::path::Path;
use std::time::Duration;

use clap::Args;
use minimq_ops::connection::context::Context;
use minimq_ops::failure::{Failure, FailureKind};
use minimq_ops::operations::catalog::edit_catalog;
use minimq_ops::operations::catalog::fence::{Fence, set_fence, sets_behind_fence};
use minimq_ops::output::report::{Report, warn};
use minimq_ops::output::text;
use minimq_protocol::catalog::entries::SetEntry;
use minimq_protocol::catalog::map::Version;
use minimq_protocol::replication::standby::LogRange;
use minimq_store::backup::Restoring;
use serde_json::json;
use tokio::time::{Instant, sleep, sleep_until};

use self::round::{Follower, RoundFailure, parts};
use self::state::{Complete, StandbyFolder, State};
use super::progress_bar;
use super::records::{Position, RecordChecker, damage_warning};
use super::restore::{how_to_start, remove_unfinished, require_empty, store_failure};
use super::users::Users;
use crate::syntax::command::Outcome;

const ROUND_INTERVAL: Duration = Duration::from_secs(1);
/// How long each step of a promotion is retried. This is longer than a failover at the source takes.
const STEP_TIMEOUT: Duration = Duration::from_secs(15);
/// While rounds keep failing, the cause is printed this often.
const REPEAT_FAILURE_AFTER: Duration = Duration::from_secs(60);
const RETRY_AFTER: Duration = Duration::from_millis(100);

#[derive(Args)]
pub(crate) struct FollowArgs {
    /// The standby's folder, empty at first. For nodes, use minimq-data/SET on the second site's first machine
    dir: String,
    /// The broker set to follow; needed only at the first start, if there are several
    #[arg(short = 'b', long = "brokerName", value_name = "SET")]
    set: Option<String>,
    /// Ends when the copy has caught up
    #[arg(long)]
    once: bool,
}

#[derive(Args)]
pub(crate) struct FolderArgs {
    /// The standby's folder
    dir: String,
}

#[derive(Args)]
pub(crate) struct DrillArgs {
    /// The standby's folder; `standby follow` may keep running
    dir: String,
    /// The new store: an empty or missing folder
    store: String,
}

#[derive(Args)]
pub(crate) struct PromoteArgs {
    /// The standby's folder
    dir: String,
    /// Promotes even if the first site cannot be fenced, and gives up data not yet copied
    #[arg(long)]
    force: bool,
}

#[derive(Args)]
pub(crate) struct ForgetArgs {
    /// The broker set
    #[arg(short = 'b', long = "brokerName", value_name = "SET")]
    set: String,
}

pub(crate) async fn follow(cx: &Context, args: &FollowArgs) -> Outcome {
    if cx.dry_run {
        return Err(Failure::Usage(
            "a standby has no dry run: `standby describe` shows what a folder has".to_owned(),
        ));
    }
    let folder = StandbyFolder::at(&args.dir);
    let mut follower = Follower::new(&folder, args.set.as_deref())?;
    let mut cx = cx.clone();
    let is_new = folder.read()?.is_none();
    let (mut last_status, mut has_done_round) = (String::new(), false);
    let mut last_warning = None::<Instant>;
    loop {
        let next_round = Instant::now() + ROUND_INTERVAL;
        let round = async {
            let range = follower.round(&cx).await?;
            // Once `has_standby` is set in the catalog, the master reports a problem if the copy lags. The master
            // learns what a round has copied only from the next round's request. So set the flag in the second round,
            // to avoid a false alarm.
            let is_later_round = std::mem::replace(&mut has_done_round, true);
            if is_later_round && !range.has_standby {
                set_has_standby(&cx, &range.cluster, &range.set, true).await?;
            }
            Ok(range)
        };
        match round.await {
            Ok(_) if args.once => return describe_folder(&folder),
            Ok(LogRange { set, is_fenced, .. }) => {
                let status = if is_fenced {
                    format!("{} has all of {set}, whose site is fenced", args.dir)
                } else {
                    format!("{} has caught up with {set}, and follows it", args.dir)
                };
                if last_warning.take().is_some() || status != last_status {
                    log(&status);
                    last_status = status;
                }
            }
            // Retry, except with `--once` or if the source has never answered. Before its first answer, a failure is
            // more likely the user's mistake than an outage.
            Err(RoundFailure::Passing(failure))
                if !(args.once || is_new && folder.read()?.is_none()) =>
            {
                if last_warning.is_none_or(|warned_at| warned_at.elapsed() >= REPEAT_FAILURE_AFTER)
                {
                    log(&format!("the copy falls behind: {}", failure.describe()));
                    last_warning = Some(Instant::now());
                }
                // A broken link may have left connections that will never answer.
                cx = cx.reconnect().await?;
            }
            Err(RoundFailure::Passing(failure) | RoundFailure::Final(failure)) => {
                return Err(failure);
            }
        }
        sleep_until(next_round).await;
    }
}

fn log(line: &str) {
    warn(&format!("{} {line}", text::time(text::now_ms())));
}

async fn set_has_standby(
    cx: &Context,
    cluster: &str,
    set: &str,
    has_standby: bool,
) -> Result<(), Failure> {
    let edited = edit_catalog(cx, cluster, |content, edits| {
        let entry: SetEntry = content.get(set)?.ok_or_else(|| {
            Failure::NotFound(format!(
                "the catalog has no set {set}: `mqadmin cluster status` shows its sets"
            ))
        })?;
        edits.set(
            set,
            &SetEntry {
                has_standby,
                ..entry
            },
        );
        Ok(())
    });
    edited.await.map(drop)
}

/// Stops the set's master from watching for a standby.
pub(crate) async fn forget(cx: &Context, ForgetArgs { set }: &ForgetArgs) -> Outcome {
    let brokers = cx.list_brokers(None).await?;
    let member = brokers
        .iter()
        .find(|broker| broker.broker_name == *set)
        .ok_or_else(|| {
            Failure::NotFound(format!(
                "no broker of {set} is registered: `mqadmin cluster list` shows the sets"
            ))
        })?;
    set_has_standby(cx, &member.cluster, set, false).await?;
    let verb = if cx.dry_run {
        "would expect"
    } else {
        "expects"
    };
    Ok(Report::done(format!(
        "{set} {verb} no standby, until one follows it again"
    )))
}

pub(crate) async fn describe(_: &Context, args: &FolderArgs) -> Outcome {
    describe_folder(&StandbyFolder::at(&args.dir))
}

fn describe_folder(folder: &StandbyFolder) -> Outcome {
    let (state, complete) = folder.read_complete()?;
    Ok(summary(&folder.root, &state, &complete))
}

fn summary(root: &Path, state: &State, Complete { time, catalog, .. }: &Complete) -> Report {
    let State {
        set, first, end, ..
    } = state;
    let age = Duration::from_millis(text::now_ms().saturating_sub(*time).max(0) as u64);
    Report::new(
        json!({ "broker": set, "catalog": catalog, "time": time, "from": first, "end": end }),
    )
    .line(format!(
        "{} has {set} as it was at {}, {} ago: {} of log, up to offset {end}",
        root.display(),
        text::time(*time),
        text::span(age),
        text::size((end - first) as u64)
    ))
}

pub(crate) async fn drill(cx: &Context, args: &DrillArgs) -> Outcome {
    let (folder, root) = (StandbyFolder::at(&args.dir), Path::new(&args.store));
    let (state, complete) = folder.read_complete()?;
    require_empty(root)?;
    if cx.dry_run {
        return Ok(summary(&folder.root, &state, &complete));
    }
    remove_unfinished(root);
    let damage = copy_to_store(&folder, &state, complete.time, root).map_err(|failure| {
        remove_unfinished(root);
        Failure::Refused(format!(
            "{}. If the standby has just deleted that file, repeat the command",
            failure.describe()
        ))
    })?;
    Ok(summary(root, &state, &complete)
        .line("A lone node on loopback starts on it, with the first site's key and the folder above it as --data.")
        .line(
            "It only reads the archive: run neither `--restore-archive` nor `archive adopt` on it.",
        )
        .with_warnings(damage))
}

/// Copies the standby to a new store at `root`. Returns a warning if records are damaged.
fn copy_to_store(
    folder: &StandbyFolder,
    state: &State,
    time: i64,
    root: &Path,
) -> Result<Option<String>, Failure> {
    let queue_list = folder.queue_list(state)?;
    let mut store =
        Restoring::begin(root, state.file_size, (state.first, state.end)).map_err(store_failure)?;
    let mut checker = RecordChecker::new(state.file_size, state.range(), Position::AtRecordStart);
    let bar = progress_bar(state.end - state.first);
    for part in parts(state.range(), state.file_size) {
        let bytes =
            Restoring::read(&folder.root, state.file_size, part.clone()).map_err(store_failure)?;
        checker.push(&bytes);
        store.write(part.start, &bytes).map_err(store_failure)?;
        bar.inc(bytes.len() as u64);
    }
    bar.finish_and_clear();
    if let Some(users) = Users::read_from_store(&folder.root, time)? {
        users.write_to_store(root)?;
    }
    store
        .finish(state.end, &queue_list)
        .map_err(store_failure)?;
    Ok(damage_warning(checker.damaged_ranges()))
}

pub(crate) async fn promote(cx: &Context, args: &PromoteArgs) -> Outcome {
    let folder = StandbyFolder::at(&args.dir);
    let (state, before_promotion) = folder.read_complete()?;
    if cx.dry_run {
        let plan = format!(
            "the site of catalog {} would be fenced, and the rest copied",
            before_promotion.catalog
        );
        return Ok(summary(&folder.root, &state, &before_promotion).line(plan));
    }
    let mut follower = Follower::new(&folder, None)?;
    let taken_over = take_over(cx, &mut follower, &before_promotion).await;
    let mut is_fenced = taken_over.is_ok();
    let (state, complete) = folder.read_complete()?;
    let (end, catalog) = (state.end, &before_promotion.catalog);
    let how_to_resend = format!(
        "Once this site runs, `mqadmin standby resend STORE --from {end}` sends it the messages that only a store of \
         the first site has."
    );
    let about_source = match &taken_over {
        Ok(()) => "The first site is fenced, and the copy has all its messages.".to_owned(),
        // A site that refuses the account is still running, so `--force` does not apply.
        Err(failure) if failure.is_denied() => return Err(Failure::Refused(failure.describe())),
        Err(failure) if args.force => match fence_source(cx, &before_promotion).await {
            Ok(()) => {
                is_fenced = true;
                format!(
                    "The first site is fenced, but the rest was not copied ({}). {how_to_resend}",
                    failure.describe()
                )
            }
            Err(_) => format!(
                "The first site may be open ({}). Close it when it returns: `mqadmin cluster fence --wait --catalog \
                 {catalog}`, with its own addresses. {how_to_resend}",
                failure.describe()
            ),
        },
        Err(failure) => {
            return Err(Failure::Refused(format!(
                "nothing is promoted: {}. If the first site is lost, add --force, which gives up what it has stored \
                 after {} and offset {end}. If it is fenced by now, `mqadmin cluster fence --undo` opens it",
                failure.describe(),
                text::time(complete.time)
            )));
        }
    };
    folder.finish(&state)?;
    Ok(summary(&folder.root, &state, &complete)
        .with_field("fenced", is_fenced.into())
        .line(about_source)
        .lines(how_to_start(&args.dir, &state.set))
        .line("If the set has an archive, run `mqbroker --restore-archive` before that start."))
}

/// Catches up while the source still serves clients, then fences the source and copies the rest of its log.
async fn take_over(
    cx: &Context,
    follower: &mut Follower<'_>,
    source: &Complete,
) -> Result<(), Failure> {
    with_retries(cx, async |cx| follower.round(cx).await).await?;
    with_retries(cx, async |cx| Ok(put_up_fence(cx, source).await?)).await?;
    with_retries(cx, async |cx| match follower.round(cx).await? {
        LogRange {
            is_fenced: true, ..
        } => Ok(()),
        _ => Err(Failure::Refused("the master has not applied the fence".to_owned()).into()),
    })
    .await
}

async fn put_up_fence(cx: &Context, source: &Complete) -> Result<Version, Failure> {
    set_fence(cx, &source.cluster, Some(&source.catalog), Fence::Up).await
}

/// Fences a source that the copy cannot follow. It makes one attempt, because the source is probably lost.
async fn fence_source(cx: &Context, source: &Complete) -> Result<(), Failure> {
    let cx = cx.reconnect().await?;
    let version = put_up_fence(&cx, source).await?;
    match sets_behind_fence(&cx, &source.cluster, &version)
        .await?
        .pop()
    {
        Some(why) => Err(Failure::Refused(why)),
        None => Ok(()),
    }
}

async fn with_retries<T>(
    cx: &Context,
    mut step: impl AsyncFnMut(&Context) -> Result<T, RoundFailure>,
) -> Result<T, Failure> {
    let deadline = Instant::now() + cx.common.timeout.unwrap_or(STEP_TIMEOUT);
    let mut cx = cx.clone();
    loop {
        match step(&cx).await {
            Ok(result) => return Ok(result),
            Err(RoundFailure::Passing(failure))
                if Instant::now() < deadline
                    && !failure.is_denied()
                    && failure.kind() != FailureKind::Usage => {}
            Err(RoundFailure::Passing(failure) | RoundFailure::Final(failure)) => {
                return Err(failure);
            }
        }
        sleep(RETRY_AFTER).await;
        cx = cx.reconnect().await?;
    }
}
