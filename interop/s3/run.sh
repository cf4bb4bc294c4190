#!/usr/bin/env bash
# Tests offloading against SeaweedFS, a real S3 server. `cargo xtask s3` runs it.
# Usage: run.sh HIGHWATER, a build with the feature s3. Needs `weed`, curl and python3 on the PATH.
set -euo pipefail
highwater=$1
command -v weed >/dev/null || { echo "s3: install SeaweedFS, which provides weed" >&2; exit 1; }
folder=$(mktemp -d)
pids=()
finish() {
    for pid in "${pids[@]}"; do kill -KILL "$pid" 2>/dev/null || true; done
    wait 2>/dev/null || true
    rm -rf "$folder"
}
trap finish EXIT
fail() { echo "s3: $*" >&2; tail -n 3 "$folder"/*.log >&2 || true; exit 1; }
wait_for() {
    local what=$1
    shift
    for _ in $(seq 180); do "$@" >/dev/null 2>&1 && return; sleep 0.5; done
    fail "timed out waiting for $what"
}

read -r port master master_rpc volume volume_rpc filer filer_rpc s3 s3_rpc < <(python3 -c '
import socket
listeners = [socket.create_server(("127.0.0.1", 0)) for _ in range(9)]
print(*(listener.getsockname()[1] for listener in listeners))')
url=http://127.0.0.1:$port
stream=$url/v1/stream/films
place=s3://archive/prefix
export AWS_ACCESS_KEY_ID=interop AWS_SECRET_ACCESS_KEY=not-to-be-logged AWS_REGION=us-east-1
export AWS_ENDPOINT_URL=http://127.0.0.1:$s3 AWS_METADATA_ENDPOINT=http://127.0.0.1:$s3 AWS_ALLOW_HTTP=true

s3_request() {
    curl -fsS --aws-sigv4 "aws:amz:$AWS_REGION:s3" --user "$AWS_ACCESS_KEY_ID:$AWS_SECRET_ACCESS_KEY" \
        -H 'x-amz-content-sha256: UNSIGNED-PAYLOAD' -X "$1" "$AWS_ENDPOINT_URL/archive$2"
}
start_store() {
    mkdir -p "$folder/weed"
    # SeaweedFS takes its credentials from the AWS variables.
    weed server -dir="$folder/weed" -ip=127.0.0.1 -ip.bind=127.0.0.1 -master.telemetry=false -master.volumeSizeLimitMB=256 \
        -master.port="$master" -master.port.grpc="$master_rpc" -volume.port="$volume" -volume.port.grpc="$volume_rpc" \
        -filer.port="$filer" -filer.port.grpc="$filer_rpc" -s3 -s3.port="$s3" -s3.port.grpc="$s3_rpc" -s3.port.iceberg=0 \
        >>"$folder/weed.log" 2>&1 &
    store_pid=$!
    pids+=("$store_pid")
}
start_server() {
    "$highwater" serve --data "$folder/data" --listen "127.0.0.1:$port" --groups 1 --object-store "$place" \
        --object-store-local-bytes 0 --log debug 2>>"$folder/server.log" &
    server_pid=$!
    pids+=("$server_pid")
    wait_for "the server" curl -fsS "$url/readyz"
}
has_offloaded() { curl -fsS "$url/metrics" | grep "^highwater_cold_moved_files_total 2"; }
has_problem() { curl -fsS "$url/v1/admin/problems" | grep "\"code\":\"$1\""; }
is_intact() { "$highwater" stream read "$stream" | cmp - "$folder/expected"; }
objects() { s3_request GET "" | grep -o 'prefix/life-[^<]*/data-[^<]*' || true; }
has_no_objects() { [ -z "$(objects)" ]; }

start_store
wait_for "the bucket" s3_request PUT ""
"$highwater" check-config --data "$folder/data" --object-store "$place" >/dev/null || fail "check-config failed"
start_server
"$highwater" stream create "$stream" >/dev/null
for _ in 1 2 3 4 5 6; do
    head -c 30000000 /dev/urandom | tee -a "$folder/expected" | "$highwater" stream append "$stream" >/dev/null
done
wait_for "two offloaded files" has_offloaded
is_intact || fail "the offloaded stream differs"
"$highwater" backup "$url" "$folder/backup" >/dev/null || fail "the backup failed"

"$highwater" serve --data "$folder/other" --listen 127.0.0.1:0 --object-store "$place" 2>"$folder/other.log" && fail "another cluster started"
grep -q "is the object store of cluster" "$folder/other.log" || fail "another cluster was not told why it cannot start"

# While the store hangs, offloaded reads fail, status says so, and writes continue.
kill -STOP "$store_pid"
code=$(curl -s -o "$folder/answer" -w '%{http_code}' "$stream?offset=00000000000000000000")
[ "$code" = 503 ] && grep -q COLD_BACKPRESSURE "$folder/answer" || fail "a read without the store got $code"
has_problem object_store_unreadable >/dev/null || fail "status does not name the outage"
echo more | tee -a "$folder/expected" | "$highwater" stream append "$stream" >/dev/null || fail "a write without the store failed"
kill -CONT "$store_pid"
wait_for "the end of the outage" "$highwater" status "$url"
is_intact || fail "the stream differs after the outage"

# The scrub that follows a start finds a lost object.
kill -TERM "$server_pid" && wait "$server_pid" || fail "the server did not stop cleanly"
s3_request DELETE "/$(objects | sed -n 1p)"
start_server
wait_for "the scrub" has_problem data_corrupt

"$highwater" stream delete "$stream" --yes >/dev/null
wait_for "the deletion of the objects" has_no_objects
grep -q not-to-be-logged "$folder/server.log" && fail "the secret is in the log"
echo "s3: passed"
