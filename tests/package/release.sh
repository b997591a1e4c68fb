#!/usr/bin/env bash
# Builds a release, and runs the demo from its archive, its wheel and its Debian package, as a user without Rust. Then
# runs the archive's binary with glibc 2.28. Needs root and micromamba. Usage: tests/package/release.sh
#
# MOCK_NVML names a build of NVIDIA's mock NVML (see tests/gpu/mock_nvml.py), which must itself need only glibc 2.28.
set -euo pipefail
cd "$(dirname "$0")/../.."
# shellcheck source=tests/checks.sh
. tests/checks.sh
# shellcheck source=tests/needs.sh
. tests/needs.sh
need_namespaces
need_packages python3-venv rpm rpmlint
glibc=${ROWEN_CI_CACHE:-/tmp/rowen-ci-cache}/glibc-2.28
[[ -d $glibc/conda-meta ]] || conda_create "$glibc" "sysroot_linux-$(uname -m | sed s/x86_//)=2.28"
work=$(mktemp -d)
trap 'rm -rf --one-file-system "$work"' EXIT
chmod 755 "$work"

packages=$(${XTASK:-cargo xtask} package)
xargs -d '\n' cp -t "$work" <<<"$packages"
report=$(rpmlint --rpmlintrc deploy/rpm/rpmlintrc "$work"/*.rpm 2>&1) || echo "$report"
check "rpmlint finds only what rpmlintrc explains" "0 errors, 0 warnings" "$(grep -oE '[0-9]+ errors, [0-9]+ warnings' <<<"$report")"
cd "$work"
install -d -o nobody home

# as_user COMMAND...: runs as `nobody`, with only the system's programs.
as_user() {
  setpriv --reuid=nobody --regid=nogroup --clear-groups env -i -C home HOME="$work/home" PATH=/usr/bin:/bin "$@"
}

# succeeds DESCRIPTION COMMAND...
succeeds() {
  local start=$SECONDS output
  output=$("${@:2}" 2>&1) && output= || output="exit code $?: $output"
  check "$1 ($((SECONDS - start)) s)" "" "$output"
}

succeeds "the archive's demo ends within 90 s of unpacking" \
  as_user timeout --verbose 90 sh -ec 'tar -xzf ../*.tar.gz; rowen-*-linux/bin/rowen demo'
succeeds "the wheel installs" as_user sh -ec 'python3 -m venv venv; venv/bin/pip install --no-index ../*.whl'
succeeds "the wheel's demo passes" as_user venv/bin/rowen demo
succeeds "the wheel has the Python package" as_user venv/bin/python -c 'import rowen; rowen.Client'
mkdir -p debian/{var/lib/dpkg,etc}
dpkg --root="$work/debian" --log=/dev/null --force-depends --force-script-chrootless --install ./*.deb &>log
succeeds "the Debian package's demo passes" as_user ../debian/usr/bin/rowen demo
check "the Debian package needs only glibc 2.28" "libc6 (>= 2.28)" "$(dpkg-deb --field ./*.deb Depends)"

# This root directory has no other libraries, and no shell.
mkdir -p old/{dev,proc,sys,etc,nvml}
install -d -m 1777 old/tmp
cp -RL "$glibc"/*-conda-linux-gnu/sysroot/lib64 old/
ln -s lib64 old/lib
tar -xzf ./*.tar.gz -C old --strip-components=1 --wildcards '*/bin/rowen'
# in_old_root COMMAND...
in_old_root() {
  unshare --mount sh -ec 'for name in dev proc sys; do mount --rbind /$name old/$name; done
    exec chroot --userspec=65534:65534 old "$@"' chroot "$@"
}
check "the root directory has glibc 2.28" 1 "$(in_old_root /lib64/libc.so.6 | grep -c 'version 2\.28\b')"
succeeds "the demo passes with glibc 2.28" in_old_root /bin/rowen demo

if [[ -n ${MOCK_NVML:-} ]]; then
  cp -L "$MOCK_NVML"/{libnvidia-ml.so.1,configs/mock-nvml-config-h100.yaml} old/nvml
  found=$(LD_LIBRARY_PATH=/nvml MOCK_NVML_CONFIG=/nvml/mock-nvml-config-h100.yaml in_old_root /bin/rowen probe-gpus)
  check "it finds the mock's GPUs with glibc 2.28" "8 NVIDIA H100 80GB HBM3" \
    "$(jq -r '"\(.gpus | length) \(.gpus[0].model // .note)"' <<<"$found")"
else
  echo "!!! SKIPPED mock-nvml: MOCK_NVML does not name a build of NVIDIA's mock NVML" >&2
fi
summarize
