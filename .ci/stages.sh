# shellcheck shell=bash
# The stage runner of the CI scripts. A script sets `limit_s`, the time limit of the whole run, sources this file, lists
# its stages, and calls `finish`. The script's arguments select stages by name.
#
# A run fails if any stage fails, exceeds its time limit, cannot start, or skips something without permission.
#
# A command reports a skip by printing `!!! SKIPPED NAME: reason`. To allow that skip, add NAME to `allow_skip` in the
# script or to the space-separated list in $ROWEN_CI_ALLOW_SKIP.
: "${limit_s:?set the time limit of the run before sourcing stages.sh}"
exec </dev/null

selected=("$@")
read -ra allowed_skips <<<"${ROWEN_CI_ALLOW_SKIP:-}"
mapfile -t known < <(sed -nE 's/^(stage|beside) ([a-z0-9.-]+) .*/\2/p' "$0")

# contains WORD LIST...
contains() {
  local word
  for word in "${@:2}"; do
    [[ $word != "$1" ]] || return 0
  done
  return 1
}

for name in "${selected[@]}"; do
  if ! contains "$name" "${known[@]}"; then
    echo "unknown stage '$name'; choose from: ${known[*]}" >&2
    exit 2
  fi
done

# Build a copy of the checkout at a fixed path. Cargo identifies a file by its path and modification time, and
# `read-tree` writes only files that differ, so the next run from any checkout compiles only the changes.
cd "$(dirname "$0")/.." || exit
export ROWEN_CI_CACHE=${ROWEN_CI_CACHE:-/tmp/rowen-ci-cache}
export CARGO_TARGET_DIR=$ROWEN_CI_CACHE/target
source=$ROWEN_CI_CACHE/source
mkdir -p "$source" "$CARGO_TARGET_DIR"
checkout=$(git rev-parse --absolute-git-dir)
git update-index -q --refresh || true # Without this, `stash create` fails if a file was only touched.
tree=$(git stash create) # Includes uncommitted changes.
GIT_INDEX_FILE=$ROWEN_CI_CACHE/index git --work-tree="$source" read-tree --reset -u "${tree:-HEAD}"
git ls-files --others --exclude-standard | sed 's/^/warning: untracked file is not tested: /'
echo "gitdir: $checkout" >"$source/.git"
cd "$source" || exit
GIT_INDEX_FILE=$ROWEN_CI_CACHE/index git clean -dfq # Removes files that earlier tests left behind.

export CARGO_TERM_COLOR=never CARGO_INCREMENTAL=0
# Clippy is the compiler of the dev profile, so that linting needs no second build.
export RUSTC_WORKSPACE_WRAPPER=clippy-driver CLIPPY_ARGS=-D__CLIPPY_HACKERY__warnings__CLIPPY_HACKERY__
# Cargo never deletes the output of earlier builds.
if (($(du -sm "$CARGO_TARGET_DIR" | cut -f1) > 40000)); then
  rm -rf "$CARGO_TARGET_DIR"
fi

logs=$(mktemp -d)
names=()
passed=false
trap clean_up EXIT
trap 'exit 130' INT TERM HUP

# Stops the running stages. Only `finish` can make the run exit with 0.
clean_up() {
  local code=$? file
  for file in "$logs"/*.pid; do
    [[ ! -e $file ]] || kill "$(<"$file")" 2>/dev/null || true
  done
  wait
  rm -rf "$logs"
  $passed || exit $((code ? code : 1))
}

# allow_skip NAME...: allows these skips.
allow_skip() {
  allowed_skips+=("$@")
}

# needed_by STAGE OTHER...: in a partial run, also selects STAGE if one of the others is selected. Without others, it
# always selects STAGE.
needed_by() {
  local name
  ((${#selected[@]})) || return 0
  (($# > 1)) || selected+=("$1")
  for name in "${@:2}"; do
    if contains "$name" "${selected[@]}"; then selected+=("$1"); fi
  done
}

# stage NAME LIMIT_S COMMAND...: runs a program or a shell function and waits for it. With a LIMIT_S of 0, only the
# time limit of the run applies.
stage() {
  local before=${#names[@]}
  beside "$@"
  ((${#names[@]} == before)) || wait $! || true # `finish` reports the result.
}

# beside NAME LIMIT_S COMMAND...: like `stage`, but in the background.
beside() {
  ((${#selected[@]} == 0)) || contains "$1" "${selected[@]}" || return 0
  local log=$logs/${#names[@]}
  names+=("$1")
  declare -f >"$log.functions"
  # This result stays if the stage's runner dies.
  echo "FAILED 0 did not finish" >"$log.result"
  : >"$log"
  run_stage "$log" "$@" &
}

# meet: waits for all background stages.
meet() {
  wait
}

# cargo_test ARGUMENT...: runs `cargo test --workspace`, and ends with the total of all test programs, because Cargo
# prints only a count for each. Fails if no test ran, for example because a filter names a test that was renamed.
cargo_test() {
  cargo test --workspace --no-fail-fast "$@" 2>&1 | awk '
    { print; fflush() }
    /^test result: / { passed += $4; failed += $6; ignored += $8 }
    END {
      if (!passed && !failed) { print "error: no test ran"; exit 1 }
      printf "test result: %s. %d passed; %d failed; %d ignored; in all test programs\n",
        failed ? "FAILED" : "ok", passed, failed, ignored
    }'
}

run_stage() {
  local log=$1 name=$2 limit=$3 start=$SECONDS left=$((limit_s - SECONDS)) code=0 outcome=FAILED reason=
  shift 3
  if ((left <= 0)); then
    echo "FAILED 0 did not start: the run exceeded its limit of $limit_s s" >"$log.result"
    return
  fi
  ((limit > 0 && limit < left)) || limit=$left
  echo "=== $name"
  # shellcheck disable=SC2016 # The inner shell expands these.
  timeout --kill-after=10 "$limit" bash -euo pipefail -c '. "$0"; "${@:?no command}"' "$log.functions" "$@" >"$log" 2>&1 &
  echo $! >"$log.pid"
  wait $! || code=$?
  # `timeout` leads a process group. Stop what is left of it, such as a child that ignores SIGTERM.
  kill -KILL -- "-$(<"$log.pid")" 2>/dev/null || true
  rm "$log.pid"

  if ((code != 0 && SECONDS - start >= limit)); then
    reason="timed out after $limit s"
  elif ((code != 0)); then
    reason="exited with code $code"
  elif skips "$log" | grep '^SKIPPED (not allowed)' >/dev/null; then
    reason="skipped a test without permission"
  elif [[ -n $(skips "$log") ]]; then
    outcome=SKIPPED
  else
    outcome=ok
  fi
  echo "$outcome $((SECONDS - start)) $reason" >"$log.result"
  echo "--- $name: $outcome after $((SECONDS - start)) s"
  tail -n 15 "$log" | cut -c1-400
}

# skips LOG: prints each skip in a log, and whether it is allowed. The marker can follow a test runner's own output.
skips() {
  local skip
  { grep -ao '!!! SKIPPED.*' "$1" || true; } | sort -u | while read -r skip; do
    skip=${skip#'!!! SKIPPED'}
    if [[ $skip =~ ^\ ([a-z0-9-]+): ]] && contains "${BASH_REMATCH[1]}" "${allowed_skips[@]}"; then
      echo "SKIPPED (allowed)$skip"
    else
      echo "SKIPPED (not allowed)$skip"
    fi
  done
}

# finish: waits for all stages, prints their failures and a summary, and exits.
finish() {
  local index outcome seconds reason failed=0
  meet
  for index in "${!names[@]}"; do
    read -r outcome seconds reason <"$logs/$index.result"
    [[ $outcome != ok && $outcome != SKIPPED ]] || continue
    failed=$((failed + 1))
    echo "--- ${names[index]} $reason"
    grep -anE -A4 '^error|FAILED|FAIL |panicked at|violat' "$logs/$index" | cut -c1-400 | tail -n 60 ||
      tail -n 30 "$logs/$index"
    cp "$logs/$index" "$ROWEN_CI_CACHE/failed-${names[index]}.log"
    echo "full log: $ROWEN_CI_CACHE/failed-${names[index]}.log"
  done
  echo
  for index in "${!names[@]}"; do
    read -r outcome seconds reason <"$logs/$index.result"
    printf '%-7s %6d s  %s\n' "$outcome" "$seconds" "${names[index]}"
    skips "$logs/$index" | sed 's/^/                  /'
  done
  printf 'total   %6d s\n' "$SECONDS"
  ((${#selected[@]} == 0)) || echo "PARTIAL RUN: only ${#names[@]} of ${#known[@]} stages were selected"
  if ((failed > 0 || ${#names[@]} == 0)); then
    echo "CI FAILED: $failed of ${#names[@]} stages failed"
    exit 1
  fi
  passed=true
  exit 0
}
