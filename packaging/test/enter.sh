#!/usr/bin/env bash
# enter.sh ROOT CPU PACKAGES WORK COMMAND...: runs a command in an overlay of a root. run.sh calls it in new namespaces.
set -euo pipefail
root=$1 cpu=$2 packages=$3 work=$4
shift 4
mkdir -p "$root.mounts"
mount -t tmpfs none "$root.mounts"
cd "$root.mounts"
mkdir changes scratch merged formats
mount -t overlay none -o "lowerdir=$root,upperdir=changes,workdir=scratch,userxattr" merged
mkdir merged/packages merged/work
mount --bind "$packages" merged/packages
mount --bind "$work" merged/work
mount --rbind /dev merged/dev
mount -t proc none merged/proc
mount -t tmpfs none merged/tmp
ip link set lo up
if [ "$cpu" != "$(uname -m)" ]; then
  # The registration is private to the user namespace, which needs Linux 6.7.
  mount -t binfmt_misc none formats
  cat "/usr/lib/binfmt.d/qemu-$cpu.conf" >formats/register
fi
exec env -i PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin HOME=/root chroot merged "$@"
