#!/usr/bin/env bash
# checks.sh TRIPLE NAME: installs one package in a fresh Debian root and uses it.
set -Eeuo pipefail
trap 'echo "failed at line $LINENO: $BASH_COMMAND" >&2' ERR
triple=$1 cpu=${1%%-*} musl=
[[ $triple != *-musl ]] || musl=-musl
tarball=$(echo /packages/highwater-*-linux-"$cpu$musl".tar.gz)
url=http://127.0.0.1:4437
database=$url/v1/stream/apps/app
export HIGHWATER_URL=$url HIGHWATER_LOG=error
cd /tmp

expect() { [ "$1" = "$2" ] || { echo "expected '$2', found '$1'" >&2; return 1; }; }

install_tarball() { mkdir -p /usr/local && tar -xf "$tarball" --strip-components=1 -C /usr/local; }

serve() {
  highwater serve --data "$@" &
  server=$!
  highwater health --wait 120
}

# Runs SQL on app.db through the extension.
sql() {
  local library=${extension:-$(highwater extension path)}
  if [ "$musl" ]; then
    "/work/$triple/sql" "$library" "file:app.db?vfs=highwater" "$1"
  else
    sqlite3 -bail :memory: ".load $library" ".open file:app.db?vfs=highwater" "$1"
  fi
}

readme_examples() {
  tar -xOf "$tarball" --wildcards '*/doc/highwater/README.md' | python3 -c '
import re, sys
print(*re.findall("```sh\n(?!cargo )(.*?)```", sys.stdin.read(), re.S))' >readme.sh
  bash -e readme.sh >output
  expect "$(grep -cE '^buy tea$|receipt 7$' output)" 2
}

expect_greeting() { expect "$(sqlite3 "$1" 'SELECT word FROM greeting')" hello; }

# Uses the extension, for packages and targets without Python.
database_example_in_sql() {
  highwater db bind app.db $database
  sql "CREATE TABLE greeting AS SELECT 'hello' AS word; SELECT highwater_synced('app.db', 120000)"
  rm -r app.db app.db-highwater
  highwater db restore $database app.db
  expect_greeting app.db
}

other_examples() {
  highwater stream create chat/log
  echo hello | highwater stream append chat/log
  highwater stream read chat/log >output
  highwater queue create greetings >/dev/null
  highwater queue send greetings hello
  highwater queue work greetings --until-empty -- cat >>output
  expect "$(grep -c ^hello output)" 2
}

check_wheel() {
  local started=${EPOCHREALTIME/./}
  python3 -m venv --without-pip environment
  PATH=$PWD/environment/bin:$PATH
  local install=(python3 /usr/share/python-wheels/pip-*.whl)
  install[1]+=/pip
  install+=(install --quiet --no-index --find-links /packages --find-links /work/wheels highwater-db)
  if [ "$musl" ]; then
    "${install[@]}" --platform "musllinux_1_2_$cpu" --only-binary :all: --no-compile --target site
    PATH=$PWD/site/bin:$PATH
    serve data
    database_example_in_sql
  else
    "${install[@]}"
    readme_examples
  fi
  echo "From the wheel to the restored database: $(((${EPOCHREALTIME/./} - started) / 1000)) ms"
  other_examples
}

# A plain web server is no bucket, but its log shows the S3 request.
expect_s3_support() {
  local endpoint=http://127.0.0.1:9000
  python3 -m http.server --bind 127.0.0.1 9000 &>requests.log &
  curl --silent --retry 30 --retry-connrefused --retry-delay 1 $endpoint >/dev/null
  AWS_ENDPOINT=$endpoint AWS_ALLOW_HTTP=true AWS_ACCESS_KEY_ID=test AWS_SECRET_ACCESS_KEY=test \
    highwater check-config --object-store s3://bucket/prefix &>/dev/null || true
  grep -q 'GET /bucket/prefix/' requests.log
}

check_tarball() {
  install_tarball
  highwater --version | grep -E '^highwater [0-9.]+ \([0-9a-f]{12}'
  expect_s3_support
  serve data
  database_example_in_sql
  other_examples
}

check_npm() {
  install_tarball
  serve data
  if [ "$musl" ]; then
    local node_cpu=${cpu/x86_64/x64}
    tar -xf /packages/highwater-db-*.tgz
    extension=$PWD/package/native/linux-${node_cpu/aarch64/arm64}-musl/libhighwater_sqlite.so database_example_in_sql
    return
  fi
  ln -s "/work/$triple/node_modules" .
  node_modules/node/bin/node --no-warnings --input-type=module <<JS
import { open } from "highwater-db";
const db = open("$database");
db.exec("CREATE TABLE greeting AS SELECT 'hello' AS word");
await db.synced();
JS
  highwater db restore $database copy.db
  expect_greeting copy.db
}

# TLS has code for each processor, and `highwater_bind` runs its handshake on the caller's stack.
check_tls() {
  install_tarball
  openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -keyout key.pem -out certificate.pem \
    -subj /CN=test -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE 2>/dev/null
  export HIGHWATER_URL=${url/http/https} HIGHWATER_CA_FILE=$PWD/certificate.pem
  database=${database/http/https}
  serve data --tls-certificate certificate.pem --tls-key key.pem
  database_example_in_sql
  sql "SELECT highwater_bind('other.db', '$database-other'), highwater_branch('$database', '$database-branch')"
  highwater db restore "$database-branch" branch.db
  expect_greeting branch.db
}

check_deb() {
  local package options=() settings=/etc/highwater/highwater.toml data=/var/lib/highwater before
  package=$(echo /packages/highwater_*_"$(dpkg --print-architecture)".deb)
  # An emulated root has no record of its packages.
  [ ! -d /debootstrap ] || options=(--force-depends)
  checksums() { find $data -type f -exec cksum {} + | sort; }
  dpkg-deb --raw-extract "$package" older
  sed -i 's/^Version: .*/&~older/' older/DEBIAN/control
  dpkg-deb -Znone --build older older.deb

  dpkg "${options[@]}" --install older.deb
  systemd-analyze verify highwater.service highwater.socket
  ls /usr/share/man/man1/highwater-db-restore.1.gz /usr/share/bash-completion/completions/highwater
  echo 'groups = 2' >>$settings
  serve $data --config $settings
  database_example_in_sql
  other_examples
  kill $server
  wait $server
  before=$(checksums)

  dpkg "${options[@]}" --install "$package"
  dpkg --remove highwater
  test ! -e /usr/bin/highwater
  expect "$(tail -1 $settings)" 'groups = 2'
  dpkg --purge highwater
  expect "$(checksums)" "$before"

  dpkg "${options[@]}" --install "$package"
  serve $data --config $settings
  highwater db restore $database copy.db
  expect_greeting copy.db
}

# Leaves a backup, the data of a killed server, and a database with a pending commit.
check_write() {
  install_tarball
  serve data --groups 2
  highwater db bind app.db $database
  highwater queue create jobs >/dev/null
  curl -fsS $url/v1/queues/jobs/messages -d "{\"body\": \"$triple\"}" >/dev/null
  highwater pds account create >/dev/null
  sql "CREATE TABLE t AS SELECT '$triple' AS word, hex(randomblob(200000)); SELECT highwater_synced('app.db', 120000)"
  highwater backup $url backup
  kill -9 $server
  wait $server || true
  sql "INSERT INTO t (word) VALUES ('pending')"
  tar --sparse -cf "/work/written/$triple" data backup app.db*
}

# expect_written WRITER WORDS: checks the running server, and stops it.
expect_written() {
  highwater db restore $database copy.db
  expect "$(sqlite3 copy.db 'SELECT group_concat(word) FROM t; PRAGMA integrity_check')" "$2"$'\nok'
  expect "$(highwater queue work jobs --until-empty -- cat)" "$1"
  rm -rf copy.db*
  kill $server
  wait $server
}

# Opens what every target wrote.
check_read() {
  install_tarball
  for archive in /work/written/*; do
    local writer=${archive##*/}
    echo "-- written by $writer"
    cd "$(mktemp -d)"
    tar -xf "$archive"
    serve data
    highwater pds follow $url --cursor 0 --until 3 >/dev/null
    sql "SELECT highwater_synced('app.db', 120000)"
    expect_written "$writer" "$writer,pending"
    highwater restore backup --data restored
    serve restored
    expect_written "$writer" "$writer"
  done
}

expect "$(command -v cargo rustc cc || true)" ""
"check_$2"
