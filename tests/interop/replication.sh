#!/usr/bin/env bash
# Replication with the stock broker, both ways: replication.sh ROCKETMQ [PART...], a part being java-slave or java-master (both).
# ROCKETMQ is the folder of a built RocketMQ 4.9.8, with lib/ and conf/. Our programs must be built (cargo build --workspace --bins).
# Master and slave are stopped, killed and cut in turn; each time both logs must become equal byte by byte.
set -euo pipefail
[ $# -gt 0 ] || { sed -n '2,4s/^# //p' "$0"; exit 2; }
rocketmq=$(realpath "$1")
shift
parts=("$@")
[ ${#parts[@]} -gt 0 ] || parts=(java-slave java-master)
cd "$(dirname "$0")/../.."
# shellcheck source=tests/interop/brokers.sh
. tests/interop/brokers.sh

# The first of four ports that are free: for VIP clients, one between, for clients, for slaves.
free_ports() {
  python3 - <<'PYTHON'
import socket
while True:
    sockets = []
    try:
        for port in range(4):
            s = socket.socket(); sockets.append(s)
            s.bind(("127.0.0.1", sockets[0].getsockname()[1] + port if port else 0))
        print(sockets[0].getsockname()[1]); break
    except OSError:
        pass
    finally:
        for s in sockets: s.close()
PYTHON
}

send() { # MESSAGES, of 1 KiB each
  "$bin/minimq-bench" send --addr "127.0.0.1:$master" --topic Pair --connections 2 --in-flight 4 --warmup 0 \
    --rate "$1" --seconds 1 >/dev/null
}

# log NAME [CUT]: length and checksum of a log without the zeros behind it. With CUT, its last so many bytes become zeros first.
log() {
  python3 - "$root/$part/$1/store/commitlog" "${2:-0}" <<'PYTHON'
import hashlib, os, sys
folder, cut = sys.argv[1], int(sys.argv[2])
files = sorted(os.listdir(folder)) if os.path.isdir(folder) else []
if not files:
    sys.exit(print("0 nothing"))
size = os.path.getsize(os.path.join(folder, files[0]))
log = b"".join(open(os.path.join(folder, name), "rb").read() for name in files)
end = len(log.rstrip(b"\0"))
for at in range(end - cut, end):
    if at == end - cut or at % size == 0:
        with open(os.path.join(folder, files[at // size]), "r+b") as file:
            file.seek(at % size)
            file.write(bytes(min(end - at, size - at % size)))
print(end - cut, hashlib.sha256(log[:end - cut]).hexdigest())
PYTHON
}

passed=0
equal() { # WHAT
  local here there
  for _ in $(seq 300); do
    here=$(log master) there=$(log slave)
    if [ "$here" = "$there" ]; then
      echo "ok $part: $1 (${here%% *} bytes)"
      passed=$((passed + 1))
      return 0
    fi
    sleep 0.2
  done
  echo "FAILED $part: $1: master $here, slave $there"
  tail -n 20 "$root/$part/master/log" "$root/$part/slave/log"
  exit 1
}

for part in "${parts[@]}"; do
  case $part in
    java-slave) kinds=(ours java) ;;
    java-master) kinds=(java ours) ;;
    *) echo "no such part: $part"; exit 2 ;;
  esac
  mkdir -p "$root/$part"
  namesrv=127.0.0.1:$(free_ports)
  "$bin/mqnamesrv" --listen "$namesrv" --set "kvConfigPath=$root/$part/kvConfig.json" >"$root/$part/namesrv.log" 2>&1 &
  echo $! >"$root/$part/namesrv.pid"
  master=$(($(free_ports) + 2))
  configure master "${kinds[0]}" $master brokerRole=ASYNC_MASTER brokerId=0
  configure slave "${kinds[1]}" $(($(free_ports) + 2)) brokerRole=SLAVE brokerId=1
  start master
  send 200
  start slave
  equal "a new slave has the log"
  # Some files, while it copies.
  send 4000
  equal "files change"
  end slave
  send 500
  start slave
  equal "the slave was stopped meanwhile"
  end slave KILL
  log slave 3000 >/dev/null
  send 100
  start slave
  equal "the slave has lost its last messages"
  end master
  start master
  send 100
  equal "the master was stopped meanwhile"
  end master KILL
  start master
  send 100
  equal "the master was killed"
  if [ "${kinds[1]}" = ours ]; then
    # A Java slave would have to be emptied now.
    end master KILL
    log master 3000 >/dev/null
    start master
    send 100
    equal "the master has lost its last messages"
  fi
  end slave
  end master
  stop "$root/$part/namesrv.pid"
done
echo "$passed passed, 0 failed"
