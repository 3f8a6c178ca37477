#!/usr/bin/env bash
# Runs the steps of docs/operate/migrate.md: moving.sh ROCKETMQ [PART...], a part being in-place, by-slave, name-servers or metadata (all).
# ROCKETMQ is the folder of a built RocketMQ 4.9.8, with lib/ and conf/. Our programs must be built (cargo build --workspace --bins).
# The part upgrade runs docs/operate/upgrade.md, and needs RELEASED, a folder with mqnamesrv and mqbroker of the last release.
# RocketMQ listens on all addresses, so everything runs in a network namespace of its own.
set -euo pipefail
[ $# -gt 0 ] || { sed -n '2,5s/^# //p' "$0"; exit 2; }
[ "$1" = --inside ] || exec unshare --map-root-user --net bash "$0" --inside "$@"
ip link set lo up
rocketmq=$(realpath "$2")
parts=("${@:3}")
[ ${#parts[@]} -gt 0 ] || parts=(in-place by-slave name-servers metadata)
cd "$(dirname "$0")/../.."
# shellcheck source=tests/interop/brokers.sh
. tests/interop/brokers.sh

passed=0
ok() { echo "ok $part: $1"; passed=$((passed + 1)); }
give_up() { echo "FAILED $part: $1"; tail -n 10 "$work"/*/log "$work/last" || true; exit 1; }
mqadmin=$bin/mqadmin
admin() { "$mqadmin" "$@" -n "$namesrv" --yes --timeout 30; }

eventually() { # COMMAND...
  local end=$((SECONDS + 180))
  until "$@" >"$work/last" 2>&1; do
    [ $SECONDS -lt $end ] || give_up "not within 180 s: $*"
    sleep 0.5
  done
}

name_server() { # KIND PORT [KEY...]; both kinds read the same file.
  local dir=$work/n$2
  mkdir -p "$dir"
  printf '%s\n' "listenPort=$2" "kvConfigPath=$dir/kvConfig.json" "${@:3}" >"$dir/namesrv.conf"
  if [ "$1" = java ]; then
    stock "$dir" org.apache.rocketmq.namesrv.NamesrvStartup -c "$dir/namesrv.conf" >>"$dir/log" 2>&1 </dev/null &
  else
    "$bin/mqnamesrv" -c "$dir/namesrv.conf" >>"$dir/log" 2>&1 </dev/null &
  fi
  echo $! >"$dir.pid"
  namesrv=127.0.0.1:$2 eventually admin getNamesrvConfig
}

# become NAME KIND: the same store and configuration for the other program.
become() { echo "$2" >"$work/$1/kind"; }
listed() { admin clusterList | grep -E " $1 +127.0.0.1:$2 "; } # BROKER_ID PORT
log_end() { admin brokerStatus -b "127.0.0.1:$1" | awk '$1 == "commitLogMaxOffset" { print $NF }'; }
has_log_to() { [ "$(log_end "$1")" -ge "$2" ]; }
catch_up() { eventually has_log_to "$1" "$(log_end "$2")"; } # SLAVE_PORT MASTER_PORT

# The settings of the topic Orders and the group Resting at the broker with this port, and the group's offset.
tables() {
  rm -rf "$work/export"
  admin exportMetadata -b "127.0.0.1:$1" -t -f "$work/export" >/dev/null &&
    admin exportMetadata -b "127.0.0.1:$1" -g -f "$work/export" >/dev/null &&
    python3 - "$work/export" <<'PYTHON'
import json, sys
topic = json.load(open(sys.argv[1] + "/topic.json"))["topicConfigTable"]["Orders"]
group = json.load(open(sys.argv[1] + "/subscriptionGroup.json"))["subscriptionGroupTable"]["Resting"]
print(topic["readQueueNums"], topic["writeQueueNums"], group["retryQueueNums"], group["retryMaxTimes"])
PYTHON
}
has_tables() { [ "$(tables "$1")" = "6 6 2 5" ]; }
has_offset() { admin consumerProgress -g Resting | awk '$1 == "Orders" && $2 == "pair" && $3 == 0 && $5 == 7 { found = 1 } END { exit !found }'; }
has_first_message() { admin queryMsgByKey -t Orders -k first | grep -E 'Orders|[0-9A-F]{32}'; }
saved_offset() { grep '"Orders@Resting"' "$work/$1/store/config/consumerOffset.json"; } # NAME

create() {
  eventually admin updateTopic -c DefaultCluster -t Orders -r 6 -w 6
  eventually admin updateSubGroup -c DefaultCluster -g Resting -q 2 -r 5
  eventually admin updateTopic -c DefaultCluster -t %RETRY%Resting -r 1 -w 1
}

start_load() {
  create
  eventually admin sendMessage -t Orders -b pair -i 0 -k first -p first
  touch "$work/running"
  mkdir -p "$work/load"
  stock "$work/load" tests/interop/Load.java "$namesrv" "$work/running" >"$work/load/log" 2>&1 </dev/null &
  echo $! >"$work/load.pid"
  served 10911
  eventually has_offset
}

count() { grep -c "^$1 $2\$" "$work/load/log" || true; }
counted() { [ "$(count "$1" "$2")" -ge "$3" ]; }
served() { # PORT: waits until that broker has taken and delivered 500 more messages.
  local sent consumed
  sent=$(count sent "$1") consumed=$(count consumed "$1")
  eventually counted sent "$1" $((sent + 500))
  eventually counted consumed "$1" $((consumed + 500))
}

moved() { # PORT WHAT
  served "$1"
  eventually has_tables "$1"
  eventually has_offset
  eventually has_first_message
  ok "$2"
}

end_load() {
  rm "$work/running"
  wait "$(cat "$work/load.pid")" || give_up "$(tail -n 1 "$work/load/log")"
  rm "$work/load.pid"
  ok "$(tail -n 1 "$work/load/log")"
}

in-place() {
  name_server ours 9876
  configure a java 10911
  start a
  start_load
  end a
  become a ours
  "$bin/mqbroker" -c "$work/a/broker.conf" -t >>"$work/a/log" 2>&1 || give_up "mqbroker -t"
  start a
  moved 10911 "mini-MQ goes on with the store of RocketMQ"
  end a
  become a java
  start a
  moved 10911 "RocketMQ goes on with the store of mini-MQ"
  end_load
}

by-slave() {
  name_server ours 9876
  configure a java 10911 brokerRole=ASYNC_MASTER
  # It takes the sends while the set has no master.
  configure other ours 10951 brokerName=other
  start a
  start other
  eventually listed 0 10911
  eventually listed 0 10951
  start_load
  configure b ours 10921 brokerRole=SLAVE brokerId=1
  configure c ours 10931 brokerRole=SLAVE brokerId=2
  start b
  catch_up 10921 10911
  eventually has_tables 10921
  eventually saved_offset b
  admin updateBrokerConfig -b 127.0.0.1:10911 -k brokerRole -v SYNC_MASTER >/dev/null
  eventually grep -x brokerRole=SYNC_MASTER "$work/b/store/config/master.properties"
  catch_up 10921 10911
  end a
  admin electMaster -b 127.0.0.1:10921
  start c
  moved 10921 "a slave of RocketMQ is master"

  # A new slave of RocketMQ would get only the last log file, so it takes over the store of one of ours.
  catch_up 10931 10921
  end c
  become c java
  start c
  catch_up 10931 10921
  eventually has_tables 10931
  eventually saved_offset c
  served 10921
  end b
  end c
  configure c java 10931 brokerRole=ASYNC_MASTER brokerId=0
  start c
  moved 10931 "RocketMQ is master again"
  end_load
}

name-servers() {
  local kind port
  namesrv="127.0.0.1:9876;127.0.0.1:9877"
  name_server java 9876
  name_server java 9877
  configure a java 10911
  configure other ours 10951 brokerName=other
  start a
  start other
  eventually listed 0 10911
  eventually listed 0 10951
  admin updateKvConfig -s Kept -k key -v value >/dev/null
  start_load
  for kind in ours java; do
    for port in 9876 9877; do
      end "n$port"
      name_server $kind $port
      namesrv=127.0.0.1:$port eventually listed 0 10911
      namesrv=127.0.0.1:$port eventually listed 0 10951
      namesrv=127.0.0.1:$port admin kvList -s Kept | grep value >/dev/null || give_up "the keys are lost"
    done
    moved 10911 "both name servers are $kind"
  done
  end_load
}

# imports FILE TOPICS GROUPS: a new broker of ours must get what the file has, which is 1 or 0 of each.
imports() {
  rm -rf "$work/new"
  configure new ours 10921 brokerName=new brokerClusterName=New
  start new
  eventually listed 0 10921
  admin importMetadata "$1" -c New || give_up "importMetadata $1"
  [ "$2" = 1 ] || admin updateTopic -c New -t Orders -r 6 -w 6 >/dev/null
  [ "$3" = 1 ] || admin updateSubGroup -c New -g Resting -q 2 -r 5 >/dev/null
  eventually has_tables 10921
  end new
}

metadata() {
  local libraries options file topics groups
  name_server ours 9876
  configure a java 10911
  start a
  create
  # The tools of 5.5.0 are there after a run of run.sh. They come first: they add settings that RocketMQ 4.9.8 would not take back below.
  for libraries in "$PWD/tests/interop/java/target/5.5.0/lib" "$rocketmq/lib"; do
    [ -d "$libraries" ] || { echo "skipped: no $libraries"; continue; }
    while read -r file topics groups options; do
      rm -rf "$work/stock"
      # shellcheck disable=SC2086
      (stock "$work" org.apache.rocketmq.tools.command.MQAdminStartup exportMetadata -n "$namesrv" -f "$work/stock" $options) >"$work/last" 2>&1 </dev/null
      imports "$work/stock/$file.json" "$topics" "$groups"
      ok "exportMetadata $options of $(basename "$libraries"/rocketmq-tools-*.jar .jar)"
    done <<'EXPORTS'
metadata 1 1 -c DefaultCluster
metadata 1 1 -c DefaultCluster -s
topic 1 0 -c DefaultCluster -t
subscriptionGroup 0 1 -c DefaultCluster -g
topic 1 0 -b 127.0.0.1:10911 -t
subscriptionGroup 0 1 -b 127.0.0.1:10911 -g
EXPORTS
  done
  start new
  eventually listed 0 10921
  admin exportMetadata -c New -f "$work/ours" >/dev/null
  admin deleteTopic -c DefaultCluster -t Orders >/dev/null
  admin deleteSubGroup -b 127.0.0.1:10911 -g Resting >/dev/null
  ! has_tables 10911 2>/dev/null || give_up "nothing was deleted"
  admin importMetadata "$work/ours/metadata.json" -b 127.0.0.1:10911 || give_up "importMetadata into RocketMQ"
  eventually has_tables 10911
  ok "our export goes into RocketMQ"
}

elector() { # ID
  name_server ours $((9876 + $1)) enableControllerInNamesrv=true "controllerStorePath=$work/n$((9876 + $1))/controller" "controllerDLegerSelfId=n$1" \
    "controllerDLegerPeers=n0-127.0.0.1:9876;n1-127.0.0.1:9877;n2-127.0.0.1:9878"
}
all_in_sync() { [ "$(admin getSyncStateSet -b pair | grep -c '^InSyncReplica.*alive=true')" = 3 ]; }
master_port() { admin clusterList | sed -nE 's/.* 0 +127.0.0.1:([0-9]+) .*/\1/p' | grep .; }

restart_name_servers() {
  local id
  for id in 0 1 2; do
    end "n$((9876 + id))"
    elector $id
    namesrv=127.0.0.1:$((9876 + id)) eventually admin cluster wait --brokers 3 --seconds 5
    eventually all_in_sync
  done
}

restart_member() { end "$1"; start "$1"; eventually all_in_sync; } # PORT

restart_set() {
  local master port
  master=$(master_port)
  for port in 10911 10921 10931; do [ $port = "$master" ] || restart_member $port; done
  admin electMaster -b pair
  eventually master_port
  served "$(master_port)"
  restart_member "$master"
}

upgrade() {
  local released id
  released=$(realpath "${RELEASED:?names no folder}")
  namesrv="127.0.0.1:9876;127.0.0.1:9877;127.0.0.1:9878"
  for id in 0 1 2; do bin=$released elector $id; done
  for id in 0 1 2; do
    configure 109$((id + 1))1 ours 109$((id + 1))1 enableControllerMode=true brokerRole=SYNC_MASTER minInSyncReplicas=2 brokerId=$id
    bin=$released start 109$((id + 1))1
  done
  eventually all_in_sync
  start_load
  restart_name_servers
  restart_set
  moved "$(master_port)" "all roles are upgraded"
  bin=$released restart_set
  bin=$released restart_name_servers
  moved "$(master_port)" "all roles are of the release again"
  end_load
}

for part in "${parts[@]}"; do
  work=$root/$part namesrv=127.0.0.1:9876
  mkdir -p "$work"
  case $part in
    in-place) in-place ;;
    by-slave) by-slave ;;
    name-servers) name-servers ;;
    metadata) metadata ;;
    upgrade) upgrade ;;
    *) echo "no such part: $part"; exit 2 ;;
  esac
  for file in "$work"/*.pid; do stop "$file"; done
done
echo "$passed passed, 0 failed"
