//! The tables that `mqadmin broker replicas` and `broker elections` print in plain mode.

use minimq_ops::output::columns::plain_cell;
use minimq_ops::output::report::{Colour, Report};
use minimq_ops::output::text;
use minimq_protocol::body::{HaRuntimeInfo, ReplicasInfo};

/// Estimates how long a slave needs to catch up. Empty if it has no lag, and "?" if nothing is being transferred.
pub(super) fn time_left(lag_bytes: i64, bytes_per_second: i64) -> String {
    match (lag_bytes, bytes_per_second) {
        (..=0, _) => String::new(),
        (_, ..=0) => "?".to_owned(),
        _ => format!("{} s", lag_bytes / bytes_per_second + 1),
    }
}

/// The replication state of a slave, as its master or the slave itself reports it.
struct Replica<'a> {
    addr: &'a str,
    master: &'a str,
    lag_bytes: i64,
    bytes_per_second: i64,
}

/// The rows come from the slaves' own reports, or from the masters' lists of slaves if no slave has answered. The two
/// sources cannot be merged, because a master knows its slaves only by their connections' ephemeral ports.
pub(super) fn replicas(brokers: &[(&str, HaRuntimeInfo)]) -> Report {
    let (mut report, mut rows) = (Report::default(), Vec::new());
    for (master, info) in brokers.iter().filter(|(_, info)| info.master) {
        report = report.line(match info.ha_connection_info.len() {
            0 => format!("Master {master} has no slave."),
            slaves => format!(
                "Master {master} has {}, {} in sync.",
                text::count(slaves, "slave"),
                info.in_sync_slave_nums
            ),
        });
        rows.extend(info.ha_connection_info.iter().map(|slave| Replica {
            addr: &slave.addr,
            master,
            lag_bytes: slave.diff,
            bytes_per_second: slave.transferred_byte_in_second,
        }));
    }
    let has_slave_answered = brokers.iter().any(|(_, info)| !info.master);
    if has_slave_answered {
        rows.clear();
    }
    for (addr, info) in brokers {
        let slave_state = &info.ha_client_runtime_info;
        if !info.master {
            rows.push(Replica {
                addr,
                master: slave_state.master_addr.as_deref().unwrap_or("unknown"),
                lag_bytes: slave_state.master_flush_offset - slave_state.max_offset,
                bytes_per_second: slave_state.transferred_byte_in_second,
            });
        }
        if let Some(trouble) = &info.trouble {
            report = report.coloured_line(Colour::Red, format!("{addr}: {trouble}"));
        }
    }
    if rows.is_empty() {
        return report;
    }
    report.line("").text_columns(
        &rows,
        &[
            ("Slave", |row| plain_cell(row.addr)),
            ("Copies From", |row| plain_cell(row.master)),
            ("Lag", |row| {
                plain_cell(text::size(row.lag_bytes.max(0) as u64))
            }),
            ("Copied/s", |row| {
                plain_cell(text::size(row.bytes_per_second.max(0) as u64))
            }),
            ("Time Left", |row| {
                plain_cell(time_left(row.lag_bytes, row.bytes_per_second))
            }),
        ],
    )
}

pub(super) fn elections<'a>(sets: impl Iterator<Item = &'a ReplicasInfo>) -> Report {
    let rows = sets.flat_map(|set| {
        let members = set.in_sync_replicas.iter().chain(&set.not_in_sync_replicas);
        members.map(move |member| (set, member))
    });
    Report::default().text_columns(
        rows,
        &[
            ("Set", |(_, member)| plain_cell(&*member.broker_name)),
            ("Epoch", |(set, _)| plain_cell(set.master_epoch)),
            ("ID", |(_, member)| plain_cell(member.broker_id)),
            ("Address", |(_, member)| plain_cell(&*member.broker_address)),
            ("Role", |(set, member)| {
                plain_cell(if set.master_broker_id == Some(member.broker_id) {
                    "master"
                } else {
                    "slave"
                })
            }),
            ("Alive", |(_, member)| {
                plain_cell(if member.alive { "yes" } else { "no" })
                    .colour_row_if(!member.alive, Colour::Red)
            }),
            ("In Sync", |(set, member)| {
                plain_cell(if set.in_sync_replicas.contains(member) {
                    "yes"
                } else {
                    "no"
                })
            }),
        ],
    )
}

#[cfg(test)]
mod tests {
    use super::time_left;

    #[test]
    fn the_time_left_is_told_while_something_is_missing() {
        assert_eq!(time_left(0, 0), "");
        assert_eq!(time_left(10, 0), "?");
        assert_eq!(time_left(1000, 100), "11 s");
    }
}
