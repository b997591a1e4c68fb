#!/usr/bin/env bash
# Packages an existing binary, and installs, upgrades and removes it in temporary root directories. Needs root and
# micromamba. Usage: ROWEN=path/to/rowen tests/package/run.sh
set -euo pipefail
rowen=$(realpath "$ROWEN")
cd "$(dirname "$0")/../.."
# shellcheck source=tests/checks.sh
. tests/checks.sh
# shellcheck source=tests/needs.sh
. tests/needs.sh
need_root
command -v systemd-sysusers >/dev/null || need_packages systemd-standalone-sysusers
need_packages cpio python3-venv rpm
helm=${ROWEN_CI_CACHE:-/tmp/rowen-ci-cache}/helm
[[ -x $helm/bin/helm ]] || conda_create "$helm" kubernetes-helm
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

strip -o "$work/rowen" "$rowen"
xtask=${XTASK:-$(cargo build --quiet --package xtask && realpath "${CARGO_TARGET_DIR:-target}/debug/xtask")}
# A directory of its own keeps the packages of a real release intact.
out="$work/50% of a target/package"
(umask 077 && CARGO_TARGET_DIR=${out%/*} $xtask package --binary "$work/rowen")
deb=$(echo "$out"/*.deb) tarball=$(echo "$out"/*.tar.gz) rpm=$(echo "$out"/*.rpm)
check "five files match their checksums" 5 "$(cd "$out" && sha256sum --check SHA256SUMS | grep -c ': OK$')"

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
check "the manual's links lead to packaged files" "" "$(
  cd "$work/usr/share/doc/rowen"
  grep -roP --include='*.md' '\]\((?![a-z]+:|#)\K[^)# ]+' . | while IFS=: read -r page link; do
    [[ -e ${page%/*}/$link ]] || echo "$page: $link"
  done
)"
check "the notices have the licenses of the C libraries" 2 \
  "$(grep -oE '^========.* (aws-lc-sys|libmimalloc-sys)' "$work/usr/share/licenses/rowen/THIRD-PARTY-NOTICES" | grep -o '[^ ]*$' | sort -u | wc -l)"
check "the wheel has the notices" 1 "$(python3 -m zipfile --list "$out"/*.whl | grep -c THIRD-PARTY-NOTICES)"

# contents DIR
contents() { find "$1" -mindepth 1 -printf '%P %M %u:%g %l\n' | sort; }
mkdir "$work/unpacked"
rpm2cpio "$rpm" | (cd "$work/unpacked" && cpio --quiet --extract --make-directories)
check "the RPM has the same files" "" "$(diff -r "$work/unpacked/usr" "$work/new/usr" 2>&1)"
check "with the same modes and links" "$(contents "$work/new/usr")" "$(contents "$work/unpacked/usr")"

# rpm runs a package's scripts inside the root directory, so their programs must be there.
mkdir -p "$work/rpm"/{dev,etc}
for program in /bin/sh "$(type -P install)" "$(type -P systemd-sysusers)"; do
  { echo "$program" && ldd "$program" | grep -o '/[^ ]*'; } | xargs cp -L --parents -t "$work/rpm"
done
in_rpm_root() { rpm --root "$work/rpm" --nodeps "$@"; }
in_rpm_root --install "$rpm"
check "the RPM gives a new node the shipped settings" "$(cat deploy/systemd/agent.env)" "$(settings rpm)"
check "only root can read them" 600 "$(stat -c %a "$work/rpm/etc/rowen/agent.env")"
check "the RPM creates the users" 2 "$(grep -c ^rowen "$work/rpm/etc/passwd")"
rm "$work/rpm/etc/rowen/agent.env"
in_rpm_root --upgrade --force "$rpm"
check "an upgrade of the RPM adds no settings" none "$(settings rpm)"
in_rpm_root --erase rowen
echo ROWEN_TASK_USER=nobody >"$work/rpm/etc/rowen/agent.env"
in_rpm_root --install "$rpm"

in_rpm_root --erase rowen
dpkg --root="$work/new" --log=/dev/null --force-script-chrootless --remove rowen >/dev/null
(cd "$work/usr" && grep -o 'rm -rf bin/[^`]*' "$OLDPWD/docs/getting-started/install.md" | sh)
check "removal leaves no file" "" "$(find "$work"/{rpm/usr,new/usr,usr} -name '*rowen*' 2>/dev/null)"
check "removal keeps the settings" "ROWEN_TASK_USER=nobody ROWEN_TASK_USER=nobody" "$(settings rpm) $(settings new)"

render() { "$helm/bin/helm" template rowen "$1" --kube-version 1.34 --set image.repository=example.com/rowen,gateway.httpsSecret=api; }
chart=$(render deploy/helm/rowen)
check "the packaged chart renders like its source" "$chart" "$(render "$out"/*.tgz)"

[[ $(uname -m) == x86_64 ]] && other=aarch64 || other=x86_64
check "a binary for another CPU is rejected" 1 \
  "$($xtask package --target $other --binary "$rowen" 2>&1 | grep -c 'is not built for')"
summarize
