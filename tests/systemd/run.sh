#!/usr/bin/env bash
# Runs the agent's systemd unit in a virtual machine. Usage: tests/systemd/run.sh [--install]
#
# Needs root and x86-64. ROWEN names the binary, and SUITE the Debian release (default: trixie). The machine
# is emulated and has no network, so the host needs neither KVM nor cgroup v2.
set -euo pipefail
here=$(dirname "$(realpath "$0")")
# shellcheck source=tests/needs.sh
. "$here/../needs.sh"
need_namespaces
[[ $(uname -m) == x86_64 ]] || skip_suite x86-64 "needs an x86-64 machine"
need_packages binutils debootstrap e2fsprogs
suite=${SUITE:-trixie}
root=${ROWEN_CI_CACHE:-/tmp/rowen-ci-cache}/systemd-$suite

if [[ ! -e $root/installed ]]; then
  [[ -x $root/usr/bin/apt-get ]] || debootstrap --variant=minbase "$suite" "$root" '' sid
  DEBIAN_FRONTEND=noninteractive unshare --fork --pid --mount-proc --root "$root" sh -ec '
    apt-get update --quiet
    apt-get install --quiet --yes --no-install-recommends systemd dbus qemu-system-x86 tiny-initramfs linux-image-cloud-amd64
    apt-get clean'
  touch "$root/installed"
fi
[[ ${1:-} != --install ]] || exit 0

strip -o "$root/usr/bin/rowen" "${ROWEN:-target/release/rowen}"
cp "$here/guest.sh" "$here/../checks.sh" "$root/"
# TLS is too slow under emulation.
sed 's|--tls /etc/rowen/tls||' "$here/../../deploy/systemd/rowen-agent.service" >"$root/etc/systemd/system/rowen-agent.service"
for unit in ldconfig systemd-{firstboot,journal-catalog-update,journal-flush,sysusers,random-seed}; do
  ln -sf /dev/null "$root/etc/systemd/system/$unit.service"
done
echo n1 >"$root/etc/hostname"
cat >"$root/etc/systemd/system/test.service" <<UNIT
[Unit]
Wants=dbus.service
SuccessAction=poweroff-immediate
FailureAction=poweroff-immediate
[Service]
ExecStart=/bin/bash /guest.sh
StandardOutput=tty
UNIT

rm -f "$root/disk"
trap 'rm -f "$root/disk" "$root.disk"' EXIT
mke2fs -q -t ext4 -d "$root" "$root.disk" 4G
mv "$root.disk" "$root/disk"
timeout 800 chroot "$root" qemu-system-x86_64 -m 1536 -smp 2 -nographic -no-reboot -nic none -vga none -kernel /vmlinuz \
  -drive file=/disk,format=raw,if=none,id=disk,cache=unsafe -device nvme,drive=disk,serial=1 \
  -append 'root=/dev/nvme0n1 rootwait rw console=ttyS0 quiet cryptomgr.notests panic=-1 init=/lib/systemd/systemd systemd.unit=test.service' \
  </dev/null | tee "$root.log"
grep -aq ' passed, 0 failed' "$root.log"
