# shellcheck shell=bash
# Installs Playwright, and sets the variables that the console's tests and screenshots need. Source this file.

# shellcheck source=tests/frameworks/common.sh
. "$(dirname "${BASH_SOURCE[0]}")/../frameworks/common.sh"
trap finish EXIT
export PYTHONDONTWRITEBYTECODE=1 PYTHONPATH=$root/dev/console:$root/tests/python:$root/python/src
export CHROMIUM=${CHROMIUM:-/usr/bin/chromium}

install_playwright() {
  python3 -m venv "$1"
  "$1/bin/pip" install --quiet --disable-pip-version-check -r "$root/tests/console/requirements.txt"
}

[[ $* == --install || -x $ROWEN ]] || die "cannot run $ROWEN; build it, or set ROWEN to another binary"
[[ -x $CHROMIUM ]] || die "cannot run $CHROMIUM; install Chromium, or set CHROMIUM to its path"
ROWEN=$(realpath -m "$ROWEN")
playwright=console-$(sha256sum <"$root/tests/console/requirements.txt" | cut -c1-8)
once "$playwright" install_playwright

with_playwright() {
  "$(python_of "$playwright")" "$@"
}
