# shellcheck shell=bash disable=SC2154
# Starts and stops brokers, ours and RocketMQ's. Read by replication.sh and moving.sh, which set rocketmq, part and namesrv.

bin=$(realpath "${BIN:-target/debug}")
ls "$rocketmq"/lib/rocketmq-broker-*.jar >/dev/null || { echo "no lib/rocketmq-broker-*.jar in $rocketmq"; exit 2; }

root=$(mktemp -d)
file_size=1048576
stop() { # PID_FILE [SIGNAL]
  [ -f "$1" ] || return 0
  local pid; pid=$(cat "$1")
  kill "-${2:-TERM}" "$pid" 2>/dev/null || true
  # Its end is no news of the shell's.
  disown "$pid" 2>/dev/null || true
  for _ in $(seq 2400); do kill -0 "$pid" 2>/dev/null || break; sleep 0.05; done
  rm -f "$1"
}
trap 'for file in "$root"/*/*.pid; do stop "$file"; done; wait 2>/dev/null || true; [ -n "${KEEP:-}" ] || rm -rf "$root"' EXIT

# configure NAME KIND PORT ROLE...: writes the folder of a broker; KIND is java or ours.
configure() {
  local dir=$root/$part/$1 kind=$2 port=$3
  shift 3
  mkdir -p "$dir"
  echo "$kind" >"$dir/kind"
  printf '%s\n' brokerName=pair "namesrvAddr=$namesrv" "listenPort=$port" brokerIP1=127.0.0.1 brokerIP2=127.0.0.1 \
    "storePathRootDir=$dir/store" "storePathCommitLog=$dir/store/commitlog" "mappedFileSizeCommitLog=$file_size" "$@" >"$dir/broker.conf"
  [ "$kind" = java ] || printf '%s\n' bindAddress=127.0.0.1 diskSpaceWarningLevelRatio=100 >>"$dir/broker.conf"
}

# stock HOME CLASS ARGUMENT...: becomes a program of RocketMQ, so call it in a subshell.
stock() {
  exec java --add-opens java.base/java.nio=ALL-UNNAMED --add-opens java.base/sun.nio.ch=ALL-UNNAMED --add-opens java.base/jdk.internal.ref=ALL-UNNAMED \
    -Xms256m -Xmx512m -XX:MaxDirectMemorySize=512m -XX:TieredStopAtLevel=1 -Duser.home="$1" -Drocketmq.home.dir="$rocketmq" \
    -Drocketmq.broker.diskSpaceWarningLevelRatio=0.99 -cp "$rocketmq/conf:${libraries:-$rocketmq/lib}/*" "${@:2}"
}

start() { # NAME
  local dir=$root/$part/$1 port
  port=$(sed -n 's/^listenPort=//p' "$dir/broker.conf")
  if [ "$(cat "$dir/kind")" = java ]; then
    stock "$dir" org.apache.rocketmq.broker.BrokerStartup -c "$dir/broker.conf" >>"$dir/log" 2>&1 </dev/null &
  else
    "$bin/mqbroker" -c "$dir/broker.conf" >>"$dir/log" 2>&1 </dev/null &
  fi
  echo $! >"$root/$part/$1.pid"
  for _ in $(seq 1800); do
    (exec 3<>"/dev/tcp/127.0.0.1/$port") 2>/dev/null && return 0
    sleep 0.1
  done
  echo "FAILED: $1 does not listen on $port"; tail -n 20 "$dir/log"; exit 1
}

end() { stop "$root/$part/$1.pid" "${2:-TERM}"; } # NAME [SIGNAL]
