"""The disk of one machine, and what can go wrong with it."""

import contextlib
import errno
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

IMAGE_BYTES = 4 << 30
HUNG_MS = 3_600_000


class Disk:
    """A folder, for a server whose syncs can be delayed."""

    def __init__(self, folder: Path) -> None:
        self.folder, self.delay_file = folder, folder.with_suffix(".delay")
        folder.mkdir()
        self.delay_file.touch()
        self.delay_syncs(0)

    def launcher(self) -> list[object]:
        """The words before the server's command."""
        return [sys.executable, "-B", Path(__file__).with_name("delay_syncs.py"), self.delay_file]

    def delay_syncs(self, milliseconds: int) -> None:
        # In place and at a fixed width, so that the file is never empty.
        with self.delay_file.open("r+") as file:
            file.write(f"{milliseconds:10}")

    @contextlib.contextmanager
    def on_loop_device(self) -> Iterator[None]:
        """Gives the folder an ext4 of its own, which the next two methods need."""
        image = self.folder.with_suffix(".image")
        image.touch()
        os.truncate(image, IMAGE_BYTES)
        subprocess.run(["mkfs.ext4", "-q", "-m", "0", "-E", "lazy_journal_init", image], check=True)
        subprocess.run(["mount", "-o", "loop,noinit_itable", image, self.folder], check=True)
        try:
            yield
        finally:
            subprocess.run(["umount", "--lazy", self.folder], check=True)
            image.unlink()

    @contextlib.contextmanager
    def frozen(self) -> Iterator[None]:
        """Processes that wait for a frozen file system cannot be killed. So a process of its own thaws it, even if this one is killed."""
        assert self.folder.is_mount(), "this would freeze the file system of the host"
        script = 'trap "" HUP INT TERM PIPE; fsfreeze --freeze "$0" && { echo; cat; fsfreeze --unfreeze "$0"; }'
        with subprocess.Popen(["sh", "-c", script, self.folder], stdin=subprocess.PIPE, stdout=subprocess.PIPE, start_new_session=True) as guard:
            if not (guard.stdout and guard.stdout.readline()):
                raise OSError(f"cannot freeze {self.folder}")
            yield

    def fill(self) -> None:
        """Takes all free blocks, as another program would."""
        assert self.folder.is_mount(), "this would fill the file system of the host"
        with (self.folder / "filler").open("ab") as filler:
            try:
                os.posix_fallocate(filler.fileno(), 0, IMAGE_BYTES)
            except OSError as error:
                if error.errno != errno.ENOSPC:
                    raise
