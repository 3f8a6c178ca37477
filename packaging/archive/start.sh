#!/bin/sh
# Becomes the program that has this file's name. RocketMQ's users write `sh mqbroker`, which a program cannot serve.
script=$(readlink -f "$0")
home=${script%/*/*}
name=${script##*/}
export ROCKETMQ_HOME="${ROCKETMQ_HOME:-$home}"

case $name in
  mqadmin | minimq) ;;
  *)
    # shellcheck source=packaging/archive/records.sh
    . "$home/bin/records.sh"
    record "$name" 2>/dev/null || echo "warning: cannot write to $home/run, so mqshutdown will not find this process" >&2
    ;;
esac
exec "$home/libexec/$name" "$@"
