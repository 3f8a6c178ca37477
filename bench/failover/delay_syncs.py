"""`delay_syncs.py FILE COMMAND...` runs a server whose msync, fsync and fdatasync wait for as many milliseconds as FILE says.

A new value also applies to the syncs that are waiting. The kernel reports each sync to a child process (see seccomp_unotify(2)), so
this works for static programs too, and other system calls keep their speed. It needs root.
"""

import contextlib
import ctypes
import fcntl
import os
import platform
import select
import signal
import struct
import sys
import time
from collections import deque
from typing import NamedTuple, NoReturn


class SystemCalls(NamedTuple):
    seccomp: int
    syncs: tuple[int, ...]


class Sync(NamedTuple):
    notification: int
    begun: float


SYSTEM_CALLS = {"x86_64": SystemCalls(317, (26, 74, 75)), "aarch64": SystemCalls(277, (227, 82, 83))}

# From linux/bpf_common.h, linux/seccomp.h and linux/prctl.h.
BPF_LOAD_WORD, BPF_JUMP_IF_EQUAL, BPF_RETURN = 0x20, 0x15, 0x06
SECCOMP_SET_MODE_FILTER = 1
SECCOMP_FILTER_FLAG_SPEC_ALLOW, SECCOMP_FILTER_FLAG_NEW_LISTENER = 4, 8
SECCOMP_RET_ALLOW, SECCOMP_RET_USER_NOTIF = 0x7FFF0000, 0x7FC00000
SECCOMP_IOCTL_NOTIF_RECV, SECCOMP_IOCTL_NOTIF_SEND = 0xC0502100, 0xC0182101
SECCOMP_USER_NOTIF_FLAG_CONTINUE = 1
PR_SET_PDEATHSIG = 1
INSTRUCTION, NOTIFICATION, RESPONSE = struct.Struct("HBBI"), struct.Struct("Q72x"), struct.Struct("QqiI")

# Interval at which the delay is read again while syncs wait.
POLL_SECONDS = 0.005

libc = ctypes.CDLL(None, use_errno=True)


def intercept_syncs() -> int:
    """Returns the descriptor that receives the syncs of this process and its children."""
    calls = SYSTEM_CALLS[platform.machine()]
    # The number of the call is the first word of a filter's input. Each comparison jumps to the last instruction.
    program = [INSTRUCTION.pack(BPF_LOAD_WORD, 0, 0, 0)]
    program += [INSTRUCTION.pack(BPF_JUMP_IF_EQUAL, len(calls.syncs) - index, 0, call) for index, call in enumerate(calls.syncs)]
    program += [INSTRUCTION.pack(BPF_RETURN, 0, 0, action) for action in (SECCOMP_RET_ALLOW, SECCOMP_RET_USER_NOTIF)]
    code = ctypes.create_string_buffer(b"".join(program))
    flags = SECCOMP_FILTER_FLAG_SPEC_ALLOW | SECCOMP_FILTER_FLAG_NEW_LISTENER
    listener: int = libc.syscall(calls.seccomp, SECCOMP_SET_MODE_FILTER, flags, struct.pack("HP", len(program), ctypes.addressof(code)))
    if listener < 0:
        raise OSError(ctypes.get_errno(), "cannot intercept the syncs with seccomp")
    return listener


def release_after_delay(listener: int, delay_file: int) -> NoReturn:
    waiting: deque[Sync] = deque()
    while True:
        # Both requests fail with ENOENT if a signal has interrupted the sync.
        if select.select([listener], [], [], POLL_SECONDS if waiting else None)[0]:
            with contextlib.suppress(FileNotFoundError):
                (notification,) = NOTIFICATION.unpack(fcntl.ioctl(listener, SECCOMP_IOCTL_NOTIF_RECV, bytes(NOTIFICATION.size)))
                waiting.append(Sync(notification, time.monotonic()))
        delay = int(os.pread(delay_file, 32, 0)) / 1000
        while waiting and waiting[0].begun + delay <= time.monotonic():
            response = RESPONSE.pack(waiting.popleft().notification, 0, 0, SECCOMP_USER_NOTIF_FLAG_CONTINUE)
            with contextlib.suppress(FileNotFoundError):
                fcntl.ioctl(listener, SECCOMP_IOCTL_NOTIF_SEND, response)


def main() -> None:
    delay_file, listener = os.open(sys.argv[1], os.O_RDONLY), intercept_syncs()
    if os.fork() == 0:
        libc.prctl(PR_SET_PDEATHSIG, signal.SIGKILL)
        release_after_delay(listener, delay_file)
    os.execvp(sys.argv[2], sys.argv[2:])


if __name__ == "__main__":
    main()
