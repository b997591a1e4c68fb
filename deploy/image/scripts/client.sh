#!/bin/bash
# Runs a client of the replicas, once their addresses are known.
# shellcheck source=deploy/image/scripts/common.sh
. "${0%/*}/common.sh"
exec "$@"
