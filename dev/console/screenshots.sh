#!/usr/bin/env bash
# Runs screenshots.py in the environment of the console's tests. See `dev/console/screenshots.sh --help`.
set -euo pipefail

# shellcheck source=tests/console/environment.sh
. "$(dirname "$0")/../../tests/console/environment.sh"
with_playwright "$root/dev/console/screenshots.py" "$@"
