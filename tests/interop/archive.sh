# shellcheck shell=bash disable=SC2154
# The group `archive` of against-ours.sh, whose variables and functions it uses: a broker whose archive is in SeaweedFS.

# s3_server PORT: an S3 server with the bucket `archive`. It takes eight ports from this one on.
s3_server() {
  local port=$1 ports=() part
  for part in s3 master volume filer; do
    ports+=("-$part.port=$port" "-$part.port.grpc=$((port + 1))")
    port=$((port + 2))
  done
  mkdir "$root/s3"
  echo '{"identities":[{"name":"a","credentials":[{"accessKey":"key","secretKey":"secret"}],"actions":["Admin"]}]}' >"$root/s3/s3.json"
  (cd "$root/s3" && exec weed server -s3 -ip=127.0.0.1 -dir=. -s3.config=s3.json -master.telemetry=false -s3.port.iceberg=0 \
    -master.volumeSizeLimitMB=200 -volume.max=30 -volume.minFreeSpace=0 -volume.preStopSeconds=0 -master.peers=none \
    -filer.localSocket=filer.sock -s3.localSocket=s3.sock "${ports[@]}") >"$root/s3/weed.log" 2>&1 &
  echo $! >"$root/s3/weed.pid"
  disown
  curl --silent --fail --noproxy '*' --retry 120 --retry-delay 1 --retry-all-errors --output /dev/null \
    --upload-file "$root/s3/s3.json" "http://127.0.0.1:$(($1 + 6))/buckets/archive/probe"
  wait_for "$1" "$root/s3/weed.log"
}

archive() {
  if ! command -v weed >/dev/null; then
    echo "skipped: weed of SeaweedFS not found, so no archive in S3"
    [ -z "${MINIMQ_NO_SKIPS:-}" ]
    return
  fi
  local port
  port=$(free_ports)
  s3_server "$port"
  unset "${!AWS_@}"
  export AWS_ACCESS_KEY_ID=key AWS_SECRET_ACCESS_KEY=secret AWS_ALLOW_HTTP=true AWS_ENDPOINT=http://127.0.0.1:$port
  # Each log file goes as soon as the archive has its messages.
  cluster archive archiveLocation=s3://archive/prod archiveSegmentBytes=16384 archiveDelayMillis=500 mappedFileSizeCommitLog=1048576 \
    fileReservedTime=0 "deleteWhen=$(seq -w -s ';' 0 23)" deleteCommitLogFilesInterval=0 flushCommitLogLeastPages=0
  # Only a change at run time shortens the cleaner's first minute.
  "$bin/mqadmin" updateBrokerConfig -n "$namesrv" -b broker-a -k cleanResourceInterval -v 100 >/dev/null
  CLIENTS=${CLIENTS:-java4 java5} OPTIONS="mqadmin=$bin/mqadmin s3pid=$(cat "$root/s3/weed.pid")" suites archive
  # An orderly stop takes long, and its data is of no further use.
  kill -KILL "$(cat "$root/s3/weed.pid")"
}
