#!/usr/bin/env bash
# Tests the web console in Chromium, against real clusters and a real OpenID Connect provider.
#
#   ROWEN=target/release/rowen tests/console/run.sh [--install | PYTEST_OPTION...]
#
# Needs Chromium, Node.js 20 or later, and npm. --install installs the dependencies and runs nothing.
#
# ROWEN              The binary.
# CHROMIUM           The browser [default: /usr/bin/chromium].
# ROWEN_CI_CACHE     The directory that keeps installed packages between runs.
set -euo pipefail

here=$(cd "$(dirname "$0")" && pwd)
# shellcheck source=tests/console/environment.sh
. "$here/environment.sh"
axe_version=4.14.1

# The provider has the version that tests/login locks.
install_packages() {
  mkdir "$1"
  cp "$root"/tests/login/package{,-lock}.json "$1"
  npm install --prefix "$1" --silent --no-audit --no-fund --ignore-scripts --save-exact "axe-core@$axe_version"
}

packages=console-axe-$axe_version-$(sha256sum <"$root/tests/login/package-lock.json" | cut -c1-8)
once "$packages" install_packages
[[ $* != --install ]] || exit 0
NODE_PACKAGES=$(folder_of "$packages")
export NODE_PACKAGES
with_playwright -m pytest --quiet -p no:cacheprovider --basetemp "$work/tmp" "$here" "$@"
