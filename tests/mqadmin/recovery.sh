# shellcheck shell=bash source=/dev/null
# Causes each loss of docs/reference/recovery.md, and runs the page's block for it. The blocks are in the files block-0 and so on.
set -euxo pipefail
trap 'jobs -p | xargs -r kill -9; wait' EXIT

eventually() {
  for _ in $(seq 600); do "$@" && return; sleep 0.2; done
  return 1
}
shows() { mqadmin archive describe Orders --json | tr -d ' \n' | grep "\"$1\":$2[,}]"; }
serves() { [ "$(mqadmin topic consume Orders --each body | xargs)" = "$1" ]; }
archive() { mqadmin topic produce Orders "$1"; eventually shows messages "$1"; }
is_unregistered() { ! mqadmin topicRoute -t Orders; }
stop() { kill "$1" $!; wait $! || true; eventually is_unregistered; }

mqnamesrv --set bindAddress=127.0.0.1 --set "listenPort=${NAMESRV_ADDR#*:}" &
eventually bash -c "</dev/tcp/${NAMESRV_ADDR/://}"
mqbroker -c broker.conf &
mqadmin cluster wait
mqadmin updateTopic -c DefaultCluster -t Orders -r 1 -w 1 -a +reserve.time=365d
archive 1
. ./block-0
archive 2

stop -KILL; rm -r store
. ./block-1
archive 3
serves "1 2 3"

stop -KILL; rm -r store
. ./block-2
archive 4
serves "1 2 3 4"

# The log's own time is 0, so everything expires.
mqadmin updateTopic -c DefaultCluster -t Orders --patch --attributes=-reserve.time --yes
eventually shows expiredSegments 4
serves ""
. ./block-7
[ "$(wc -l <orders.jsonl)" = 4 ]
. ./block-3
serves "1 2 3 4"

. ./block-4
second=$(curl -fsS -H 'Accept: application/json' "$OBJECTS/" | grep -oE '[0-9]{20}-[0-9]{20}-[0-9a-f]{16}' | sort -u | sed -n 2p)
curl -fsS -X DELETE "$OBJECTS/$second"
. ./block-4 && exit 1
. ./block-5
shows lostMessages 1
serves "1 3 4"

stop -TERM
. ./block-6
serves "1 3 4"
