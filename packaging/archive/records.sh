# shellcheck shell=sh disable=SC2154
# The servers that were started from the installation in $home. Each has an empty file run/NAME.PID.BIRTH.

# birth PID: prints what tells this process from any other that gets its id. Fails if it has ended.
birth() {
  { read -r stat <"/proc/$1/stat"; } 2>/dev/null || return 1
  # shellcheck disable=SC2086
  set -- ${stat##*) }
  # A zombie has its ports and files until its last thread has ended.
  [ "$1:${18}" != Z:1 ] && echo "${20}-$(cat /proc/sys/kernel/random/boot_id)"
}

# running NAME: prints the ids of these servers, and removes the records of those that have ended.
running() {
  for file in "$home/run/$1".*.*; do
    [ -e "$file" ] || continue
    pid=${file%.*}
    pid=${pid##*.}
    if born=$(birth "$pid") && [ "$born" = "${file##*.}" ]; then echo "$pid"; else rm -f "$file"; fi
  done
}

# record NAME: notes that this process is such a server.
record() {
  running "$1" >/dev/null
  born=$(birth $$) && mkdir -p "$home/run" && touch "$home/run/$1.$$.$born"
}
