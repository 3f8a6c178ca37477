"""`local.py FILE` runs a program whose SDK does not connect a socket to a public address to learn its own."""

import runpy
import sys

from rocketmq.v5.util import Misc

Misc.get_local_ip = staticmethod(lambda: "127.0.0.1")
runpy.run_path(sys.argv[1], run_name="__main__")
