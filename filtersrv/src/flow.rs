//! Limits the pull requests in flight, and the message bytes that they have fetched from the broker, for each consumer
//! group and in total.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

#[derive(Debug, Clone, Copy)]
pub(crate) struct FlowLimits {
    pub(crate) pulls_per_group: usize,
    pub(crate) pulls: usize,
    pub(crate) bytes_per_group: usize,
    pub(crate) bytes: usize,
}

#[derive(Debug, Default, Clone, Copy)]
struct Usage {
    pulls: usize,
    bytes: usize,
}

#[derive(Debug, Default)]
struct Usages {
    groups: HashMap<Arc<str>, Usage>,
    all: Usage,
}

#[derive(Debug)]
pub(crate) struct FlowControl {
    limits: FlowLimits,
    usages: Mutex<Usages>,
}

/// Counts one pull and its fetched bytes towards the limits, until it is dropped.
#[derive(Debug)]
pub(crate) struct PullPermit {
    flow: Arc<FlowControl>,
    group: Arc<str>,
    bytes: usize,
}

impl FlowControl {
    pub(crate) fn new(limits: FlowLimits) -> Arc<Self> {
        Arc::new(Self {
            limits,
            usages: Mutex::default(),
        })
    }

    pub(crate) fn pulls(&self) -> usize {
        self.usages.lock().all.pulls
    }

    /// # Errors
    /// The remark for a `SYSTEM_BUSY` answer, which names the limit that was reached.
    pub(crate) fn try_acquire(self: &Arc<Self>, group: &Arc<str>) -> Result<PullPermit, String> {
        let mut usages = self.usages.lock();
        if usages.all.pulls >= self.limits.pulls {
            return Err(overload_remark(&format!(
                "{} pulls are under way",
                usages.all.pulls
            )));
        }
        let usage = usages.groups.entry(group.clone()).or_default();
        if usage.pulls >= self.limits.pulls_per_group {
            return Err(overload_remark(&format!(
                "{} pulls of group {group} are under way",
                usage.pulls
            )));
        }
        usage.pulls += 1;
        usages.all.pulls += 1;
        Ok(PullPermit {
            flow: self.clone(),
            group: group.clone(),
            bytes: 0,
        })
    }
}

impl FlowControl {
    fn release(&self, group: &Arc<str>, pulls: usize, bytes: usize) {
        let mut usages = self.usages.lock();
        usages.all.pulls -= pulls;
        usages.all.bytes -= bytes;
        if let Some(usage) = usages.groups.get_mut(group) {
            usage.pulls -= pulls;
            usage.bytes -= bytes;
            if usage.pulls == 0 && usage.bytes == 0 {
                usages.groups.remove(group);
            }
        }
    }
}

fn overload_remark(what: &str) -> String {
    format!("[OVERLOAD]system busy: {what}, that is the limit; try again later")
}

impl PullPermit {
    /// Sets the number of bytes that this pull has fetched.
    ///
    /// # Errors
    /// The remark for a `SYSTEM_BUSY` answer, which names the limit. The permit then holds no bytes.
    pub(crate) fn reserve_bytes(&mut self, bytes: usize) -> Result<(), String> {
        let limits = self.flow.limits;
        let mut usages = self.flow.usages.lock();
        // `total_bytes` and `group_bytes` count only the other pulls.
        let total_bytes = usages.all.bytes - self.bytes;
        let usage = usages.groups.entry(self.group.clone()).or_default();
        let group_bytes = usage.bytes - self.bytes;
        // Accept any size if no other pull holds bytes, so that a batch above the limit can still be delivered.
        let fits = |held: usize, limit| held == 0 || held.saturating_add(bytes) <= limit;
        let refused = if !fits(group_bytes, limits.bytes_per_group) {
            Some(overload_remark(&format!(
                "{group_bytes} bytes of group {} wait to be filtered or taken",
                self.group
            )))
        } else if !fits(total_bytes, limits.bytes) {
            Some(overload_remark(&format!(
                "{total_bytes} bytes wait to be filtered or taken"
            )))
        } else {
            None
        };
        self.bytes = if refused.is_some() { 0 } else { bytes };
        usage.bytes = group_bytes + self.bytes;
        usages.all.bytes = total_bytes + self.bytes;
        refused.map_or(Ok(()), Err)
    }
}

impl PullPermit {
    /// Ends the pull, but keeps its bytes counted until the last clone of `bytes` is dropped. That happens when the
    /// answer has been sent to the consumer.
    pub(crate) fn release_when_sent(mut self, bytes: Bytes) -> Bytes {
        let held = ChargedBytes {
            flow: self.flow.clone(),
            group: self.group.clone(),
            charged: std::mem::take(&mut self.bytes),
            bytes,
        };
        drop(self);
        Bytes::from_owner(held)
    }
}

impl Drop for PullPermit {
    fn drop(&mut self) {
        let pulls = 1;
        self.flow.release(&self.group, pulls, self.bytes);
    }
}

struct ChargedBytes {
    flow: Arc<FlowControl>,
    group: Arc<str>,
    /// The number of bytes charged against the limits, which may exceed the length of `bytes`.
    charged: usize,
    bytes: Bytes,
}

impl AsRef<[u8]> for ChargedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for ChargedBytes {
    fn drop(&mut self) {
        let pulls = 0;
        self.flow.release(&self.group, pulls, self.charged);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pulls_and_bytes_are_bounded_by_group_and_in_all_and_given_back() {
        let limits = FlowLimits {
            pulls_per_group: 2,
            pulls: 3,
            bytes_per_group: 100,
            bytes: 150,
        };
        let flow = FlowControl::new(limits);
        let (a, b): (Arc<str>, Arc<str>) = ("a".into(), "b".into());
        let mut first = flow.try_acquire(&a).unwrap();
        let mut second = flow.try_acquire(&a).unwrap();
        assert!(
            flow.try_acquire(&a)
                .unwrap_err()
                .contains("2 pulls of group a")
        );
        let mut third = flow.try_acquire(&b).unwrap();
        assert!(
            flow.try_acquire(&b)
                .unwrap_err()
                .contains("3 pulls are under way")
        );
        assert_eq!(first.reserve_bytes(60), Ok(()));
        assert!(
            second
                .reserve_bytes(41)
                .unwrap_err()
                .contains("60 bytes of group a")
        );
        assert_eq!(second.reserve_bytes(40), Ok(()));
        assert!(
            third
                .reserve_bytes(51)
                .unwrap_err()
                .contains("100 bytes wait")
        );
        // The old bytes of this pull are replaced, not added to.
        assert_eq!(first.reserve_bytes(59), Ok(()));
        drop((first, second));
        assert_eq!(
            third.reserve_bytes(1000),
            Ok(()),
            "the only pull may exceed the limits"
        );
        // While the answer is being sent, its bytes count, but not the pull.
        let sent = third.release_when_sent(Bytes::from_static(b"records"));
        assert_eq!((&sent[..], flow.pulls()), (&b"records"[..], 0));
        let mut fourth = flow.try_acquire(&b).unwrap();
        assert!(
            fourth
                .reserve_bytes(1)
                .unwrap_err()
                .contains("1000 bytes of group b")
        );
        drop(sent);
        assert_eq!(fourth.reserve_bytes(1), Ok(()));
        drop(fourth);
        assert_eq!(flow.pulls(), 0);
        assert!(flow.usages.lock().groups.is_empty());
    }
}
