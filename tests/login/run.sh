#!/usr/bin/env bash
# People sign in to a cluster at a real provider of OpenID Connect, `oidc-provider` from npm.
#
#   ROWEN=target/release/rowen tests/login/run.sh
#
# Needs Node.js 20 or later, and npm. ROWEN_CI_CACHE keeps what is installed.
set -euo pipefail

here=$(cd "$(dirname "$0")" && pwd)
export ROWEN
ROWEN=$(realpath "${ROWEN:-$here/../../target/release/rowen}")
cache=${ROWEN_CI_CACHE:-/tmp/rowen-ci-cache}/login
mkdir -p "$cache"
cp "$here/package.json" "$here/package-lock.json" "$here/login.mjs" "$cache"
cd "$cache"
npm ci --silent --no-audit --no-fund
timeout --foreground 120 node login.mjs 2>&1 | sed /^oidc-provider/d # what a real one must set
