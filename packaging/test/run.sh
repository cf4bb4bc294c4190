#!/usr/bin/env bash
# run.sh ROOTS PACKAGES WORK TRIPLE...: runs the checks of each target in a Debian root. `cargo xtask dist-test` calls it as root.
set -euo pipefail
roots=$1 packages=$2 work=$3
shift 3
here=$(dirname "$0")
trap 'rm -rf "$work/written"' EXIT
chmod 755 "$work"
mkdir -p "$work/written" "$roots"

bootstrap() {
  local cpu=$1 root=$roots/$1 architecture=amd64
  [ "$cpu" = x86_64 ] || architecture=arm64
  [ ! -e "$root.done" ] || return 0
  rm -rf "$root"
  local options=(--variant=minbase "--arch=$architecture" "--include=python3-venv,sqlite3,curl,musl,procps,systemd")
  if [ "$cpu" = "$(uname -m)" ]; then
    unshare --mount /usr/sbin/debootstrap "${options[@]}" bookworm "$root"
  else
    # Configuring the packages under emulation takes minutes, so they are only unpacked.
    /usr/sbin/debootstrap --foreign "${options[@]}" bookworm "$root"
    for archive in "$root"/var/cache/apt/archives/*.deb; do
      dpkg-deb --fsys-tarfile "$archive" | tar -x --keep-directory-symlink -C "$root"
    done
    cp "$root/usr/share/base-passwd/passwd.master" "$root/etc/passwd"
    cp "$root/usr/share/base-passwd/group.master" "$root/etc/group"
    cat "$root"/usr/share/ca-certificates/mozilla/* >"$root/etc/ssl/certs/ca-certificates.crt"
  fi
  # In a container, debootstrap makes this a link to itself.
  if [ -L "$root/proc" ]; then rm "$root/proc" && mkdir "$root/proc"; fi
  chown -R 0:0 "$root"
  touch "$root.done"
}

# Each check has its own network, processes and copy of the root.
check() {
  local triple=$1 name=$2 cpu=${1%%-*}
  echo "== $triple: $name"
  unshare --map-root-user --mount --net --pid --kill-child \
    "$here/enter.sh" "$roots/$cpu" "$cpu" "$packages" "$work" /work/checks.sh "$triple" "$name"
}

for triple; do
  bootstrap "${triple%%-*}" >"$roots/debootstrap.log"
  for name in wheel tarball npm tls write; do check "$triple" $name; done
  [[ $triple = *-musl ]] || check "$triple" deb
done
for triple; do check "$triple" read; done
