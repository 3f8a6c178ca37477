# shellcheck shell=bash disable=SC2154
# The group `failover`, read by against-ours.sh: stock clients send and consume while the elected master is killed, FAILOVERS times.
#
# A client uses the topic of its option `topic` as long as the file `while` exists; then it must have consumed all that was acknowledged
# to it. For each message it appends a line to the file `journal`: `sending` or `consuming`, the port of the master that stored it, and
# the time in ms. A send that fails has a line `failed 0 TIME`.

now_ms() { date +%s%3N; }
admin() { "$bin/mqadmin" "$@" -n "$namesrv" 2>&1; }

give_up() { # WHY
  echo "FAILED failover: $1"
  cat "$root"/failover/*.out || true
  for log in "$root"/failover-*/*.log; do
    echo "warnings and errors in ${log#"$root"/}:"
    grep -vE ' (INFO|DEBUG) ' "$log" | tail -n 10 || true
  done
  exit 1
}

eventually() { # COMMAND...
  local end=$((SECONDS + 300))
  until "$@" >/dev/null; do
    [ $SECONDS -lt $end ] || give_up "not within 300 s: $*"
    sleep 0.2
  done
}

all_in_sync() { [ "$(admin getSyncStateSet -b broker-a | grep -c '^InSyncReplica.*alive=true')" = 3 ]; }

# route_names_other_than PORT: sets master to the port of the master in the route.
route_names_other_than() {
  master=$(admin topicRoute -t Failover | sed -nE 's/.*[^0-9]0"?: ?"127.0.0.1:([0-9]+)".*/\1/p')
  [ -n "$master" ] && [ "$master" != "$1" ]
}

# served CLIENT WHAT: prints the ms from the kill to its first message of the present master.
served() {
  # One that has ended was skipped or has failed, as its exit status will tell.
  kill -0 "${clients[$1]}" 2>/dev/null || return 0
  awk -v who="$1" -v what="$2" -v port="$master" -v since="$killed_at" \
    '$1 == what && $2 == port && $3 > since { print who, what, $3 - since; found = 1; exit } END { exit !found }' "$root/failover/$1.journal"
}

all_served() { served java4 sending && served java4 consuming && served go sending && served go consuming; }

failover() {
  local work=$root/failover first id client round what master killed killed_at=0
  local -A clients
  mkdir -p "$work"
  first=$(free_ports)
  namesrv="127.0.0.1:$first;127.0.0.1:$((first + 1));127.0.0.1:$((first + 2))"
  for id in 0 1 2; do
    dir=$root/failover-n$id
    name_server $((first + id)) --set enableControllerInNamesrv=true --set "controllerStorePath=$dir/controller" --set "controllerDLegerSelfId=n$id" \
      --set "controllerDLegerPeers=n0-127.0.0.1:$first;n1-127.0.0.1:$((first + 1));n2-127.0.0.1:$((first + 2))"
  done
  for id in 0 1 2; do
    dir=$root/failover-$((first + 5 + 5 * id))
    broker "${dir##*-}" enableControllerMode=true brokerRole=SYNC_MASTER minInSyncReplicas=2 "brokerId=$id"
  done
  eventually all_in_sync
  eventually admin updateTopic -c DefaultCluster -t Failover -r 4 -w 4
  eventually route_names_other_than none

  touch "$work/running"
  for client in java4 go; do
    touch "$work/$client.journal"
    CLIENTS=$client TIME_LIMIT=0 OPTIONS="topic=Failover journal=$work/$client.journal while=$work/running" \
      bash tests/interop/run.sh "$namesrv" failover >"$work/$client.out" 2>&1 &
    clients[$client]=$!
  done
  eventually all_served

  for round in $(seq "${FAILOVERS:-1}"); do
    # Clients ask for the route every 30 s. Without a pause, each kill would come right after that.
    [ "${FAILOVERS:-1}" = 1 ] || sleep "$((RANDOM % 30)).$((RANDOM % 10))"
    eventually route_names_other_than none
    killed=$master killed_at=$(now_ms) dir=$root/failover-$master
    kill -9 "$(cat "$dir/broker.pid")"
    rm "$dir/broker.pid"
    eventually route_names_other_than "$killed"
    echo "new route $(($(now_ms) - killed_at))" >"$work/$round.times"
    # Consumers have something to get, even while the stock producers have the old route.
    eventually admin sendMessage -t Failover -p "round$round"
    # In turns, clients with the old route meet nobody there, or a slave.
    [ $((round % 2)) = 0 ] || eventually all_served
    "$dir/start-broker.sh" || give_up "the killed broker does not start"
    eventually all_served
    all_served >>"$work/$round.times"
    echo "failover $round, ms: $(paste -sd, "$work/$round.times" | sed 's/,/, /g')"
    eventually all_in_sync
  done

  rm "$work/running"
  for client in java4 go; do
    wait "${clients[$client]}" || give_up "the $client client"
    cat "$work/$client.out"
    echo "$(grep -c ^sending "$work/$client.journal") messages were acknowledged to $client"
  done
  for what in "new route" {java4,go}" "{sending,consuming}; do
    sed -n "s/^$what //p" "$work"/*.times | sort -n | awk -v what="$what" \
      '{ s[NR] = $1 / 1000 } END { if (NR) printf "from the kill to %s: p50 %.1f s, max %.1f s\n", what, s[int((NR + 1) / 2)], s[NR] }'
  done
}
