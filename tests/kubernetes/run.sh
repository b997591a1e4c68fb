#!/usr/bin/env bash
# Tests Rowen against a real Kubernetes cluster of one node. Needs root, micromamba, and Debian 12 or later.
#
#   tests/kubernetes/run.sh [PYTEST_ARGUMENT...]   Runs the tests. File names are relative to this directory.
#   tests/kubernetes/run.sh --scale [OPTION...]    Runs scale.py.
#   tests/kubernetes/run.sh --shell COMMAND...     Runs a command beside a cluster without Rowen.
#   tests/kubernetes/run.sh --install              Installs the dependencies and runs nothing.
#
# Each run has its own network, mounts and processes, so several runs can share a machine.
#
# ROWEN            The binary [default: target/debug/rowen].
# ROWEN_KUBE       The pod scheduler [default: target/debug/rowen-kube].
# ROWEN_CI_CACHE   The directory that keeps installed packages between runs.
# TMPDIR           The parent of the directory with the logs, which is kept if the run fails.
set -euo pipefail
here=$(dirname "$(realpath "$0")")
root=$(realpath "$here/../..")
# shellcheck source=tests/needs.sh
. "$here/../needs.sh"
cache=${ROWEN_CI_CACHE:-/tmp/rowen-ci-cache}/kubernetes

# CDI needs containerd 1.7, which is in Debian 13. Unpacking the packages, instead of installing them, starts no service.
unpack_runtime() (
  scratch=$(mktemp --directory)
  trap 'rm -rf "$scratch"' EXIT
  cd "$scratch"
  mkdir -p lists/partial
  # shellcheck disable=SC2016 # apt expands the variable.
  mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | sed -n 1p)
  echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror trixie main" >sources.list
  apt=(apt-get -qq -o APT::Sandbox::User=root)
  "${apt[@]}" download busybox-static containernetworking-plugins runc
  apt+=(-o "Dir::Etc::SourceList=$PWD/sources.list" -o Dir::Etc::SourceParts=- -o "Dir::State::Lists=$PWD/lists")
  "${apt[@]}" -o "Dir::Cache=$PWD" update
  "${apt[@]}" -o "Dir::Cache=$PWD" download containerd
  for package in *.deb; do dpkg --extract "$package" runtime; done
  mv runtime "$cache/runtime"
)

install_missing() {
  [[ -x $cache/env/bin/kubelet ]] ||
    conda_create "$cache/env" kubernetes-server=1.34 kubernetes-client=1.34 etcd=3.4.16 kubernetes-helm
  need_packages iproute2 libseccomp2 openssl
  [[ -d $cache/runtime ]] || unpack_runtime
  if ! cmp --silent "$here/requirements.txt" "$cache/python/requirements.txt"; then
    python3 -m venv "$cache/python"
    "$cache/python/bin/pip" install --quiet --disable-pip-version-check -r "$here/requirements.txt"
    cp "$here/requirements.txt" "$cache/python"
  fi
}

prepare_namespaces() {
  hostname n1
  ip link set lo up
  ip link add pods type bridge
  ip address add 10.88.0.1/16 dev pods
  ip link set pods up
  for directory in /run /var/lib /var/log; do mount -t tmpfs -o mode=755 tmpfs "$directory"; done
  # The kubelet would change these settings for the whole machine, unless they appear to have its values already.
  for setting in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
    kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
    file=$(mktemp --tmpdir=/run)
    echo "${setting#*=}" >"$file"
    mount --bind "$file" "/proc/sys/${setting%=*}"
  done
  mount --make-rshared /
}

# The script runs again as the first process of the new namespaces, and stays there to reap orphans.
if [[ $$ == 1 && -n ${KUBERNETES_TEST_DIR:-} ]]; then
  prepare_namespaces
  case ${1:-} in
    --shell) python "$here/cluster.py" "${@:2}" ;;
    --scale) python "$here/scale.py" "${@:2}" ;;
    *) cd "$here" && python -m pytest --quiet -p no:cacheprovider --basetemp "$KUBERNETES_TEST_DIR/t" "$@" ;;
  esac
  exit
fi

need_namespaces
mkdir -p "$cache"
{ flock 9 && install_missing >&2; } 9>"$cache/lock"
[[ ${1:-} != --install ]] || exit 0

ROWEN=$(realpath -m "${ROWEN:-$root/target/debug/rowen}")
ROWEN_KUBE=$(realpath -m "${ROWEN_KUBE:-$root/target/debug/rowen-kube}")
KUBERNETES_TEST_DIR=$(mktemp --directory --tmpdir kube.XXXX)
export ROWEN ROWEN_KUBE KUBERNETES_TEST_DIR KUBERNETES_TEST_RUNTIME=$cache/runtime
export PATH=$cache/python/bin:$cache/env/bin:$cache/runtime/usr/bin:$cache/runtime/usr/sbin:$cache/runtime/bin:$PATH
export PYTHONDONTWRITEBYTECODE=1 PYTHONPATH=$here:$root
unshare --net --mount --pid --uts --ipc --fork --kill-child --mount-proc bash "$here/run.sh" "$@" || {
  status=$?
  echo "the logs are in $KUBERNETES_TEST_DIR" >&2
  exit $status
}
rm -rf "$KUBERNETES_TEST_DIR"
