#!/usr/bin/env bash
# Packages an existing binary, and installs and upgrades it in temporary root directories. Needs root.
# Usage: ROWEN=path/to/rowen tests/package/run.sh
set -euo pipefail
rowen=$(realpath "$ROWEN")
cd "$(dirname "$0")/../.."
# shellcheck source=tests/checks.sh
. tests/checks.sh
# shellcheck source=tests/needs.sh
. tests/needs.sh
need_root
command -v systemd-sysusers >/dev/null || need_packages systemd-standalone-sysusers
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

strip -o "$work/rowen" "$rowen"
packages=$(umask 077 && ${XTASK:-cargo xtask} package --binary "$work/rowen")
deb=$(grep '\.deb$' <<<"$packages") tarball=$(grep '\.tar\.gz$' <<<"$packages")

# install_in ROOT PACKAGE
install_in() {
  mkdir -p "$work/$1"/{var/lib/dpkg,etc}
  dpkg --root="$work/$1" --log=/dev/null --force-depends --force-script-chrootless --path-include='*' \
    --install "$2" &>"$work/log" || { cat "$work/log"; exit 1; }
}
settings() { cat "$work/$1/etc/rowen/agent.env" 2>/dev/null || echo none; }

install_in new "$deb"
check "the installed binary runs" "$("$rowen" version)" "$("$work/new/usr/bin/rowen" version)"
check "the package states its size" 1 \
  "$(($(dpkg-deb --field "$deb" Installed-Size) * 1024 > $(stat -c %s "$work/rowen")))"
check "a new node gets the shipped settings" "$(cat deploy/systemd/agent.env)" "$(settings new)"
check "only root can read them" 600 "$(stat -c %a "$work/new/etc/rowen/agent.env")"
check "all users can read the rest" "" "$(find "$work/new/usr" ! -perm -o=r)"
check "doctor accepts the unit and the settings" 2 \
  "$("$rowen" doctor --root "$work/new" | grep -cE '^(memlock|agent-settings) +ok')"
check "the users exist" 2 "$(grep -c ^rowen "$work/new/etc/passwd")"

mkdir -p "$work/old/DEBIAN" "$work/manual/etc/rowen"
chmod 755 "$work/old/DEBIAN"
dpkg-deb --field "$deb" | sed 's/^Version: .*/Version: 0.3.0-1/' >"$work/old/DEBIAN/control"
dpkg-deb --build "$work/old" "$work/old.deb" >/dev/null
install_in upgraded "$work/old.deb"
install_in upgraded "$deb"
check "an upgrade adds no settings" none "$(settings upgraded)"
echo ROWEN_TASK_USER=nobody | tee "$work/manual/etc/rowen/agent.env" >"$work/new/etc/rowen/agent.env"
for root in new manual; do
  install_in $root "$deb"
  check "existing settings stay ($root)" ROWEN_TASK_USER=nobody "$(settings $root)"
done

mkdir "$work/usr"
tar -xzf "$tarball" -C "$work/usr" --strip-components=1
check "the tarball has the same files" "" "$(diff -r "$work/usr" "$work/new/usr" 2>&1)"
[[ $(uname -m) == x86_64 ]] && other=aarch64 || other=x86_64
check "a binary for another CPU is rejected" 1 \
  "$(${XTASK:-cargo xtask} package --target $other --binary "$rowen" 2>&1 | grep -c 'is not built for')"
((failed == 0))
