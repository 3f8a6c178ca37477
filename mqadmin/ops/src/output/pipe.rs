//! What the reader of a pipe at standard output has done with the output.

use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{FileType, fstat};
use rustix::io::ioctl_fionread;

use crate::failure::Failure;
use crate::process;

/// The system tells a writer when a pipe has room, but not when it is empty.
const CHECK_INTERVAL: Duration = Duration::from_millis(2);

pub fn is_reader_gone() -> bool {
    let stdout = std::io::stdout();
    let mut watched = [PollFd::new(&stdout, PollFlags::OUT)];
    let at_once = Timespec::default();
    !process::is_captured()
        && poll(&mut watched, Some(&at_once)).is_ok()
        && watched[0]
            .revents()
            .intersects(PollFlags::ERR | PollFlags::HUP)
}

/// Waits until the reader has taken all output from the pipe. Fails if it ends before that.
pub async fn wait_until_read() -> Result<(), Failure> {
    loop {
        // In this order, because the reader may take the rest and end between the two questions.
        match (is_reader_gone(), has_unread_output()) {
            (_, false) => return Ok(()),
            (true, true) => return Err(Failure::ReaderGone),
            (false, true) => tokio::time::sleep(CHECK_INTERVAL).await,
        }
    }
}

fn has_unread_output() -> bool {
    let stdout = std::io::stdout();
    // For a terminal or a socket, the system would count the input.
    !process::is_captured()
        && fstat(&stdout).is_ok_and(|status| FileType::from_raw_mode(status.st_mode).is_fifo())
        && ioctl_fionread(&stdout).is_ok_and(|bytes| bytes > 0)
}
