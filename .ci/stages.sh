# shellcheck shell=bash
# The stage runner of the CI scripts. A script sources this file, lists its stages, and calls `finish`. Before that, it
# can set `limit_s`, the time limit of the whole run, and `suite`, the name under which `.ci/status` keeps its results.
#
# A run fails if any stage fails, exceeds its time limit, cannot start, or skips something without permission.
#
# A command reports a skip by printing `!!! SKIPPED NAME: reason`. To allow that skip, add NAME to `allow_skip` in the
# script or to the space-separated list in $ROWEN_CI_ALLOW_SKIP.
: "${limit_s:=86400}" "${suite:=}"
exec </dev/null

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

usage() {
  echo "usage: $0 [STAGE]..."
  [[ -z $suite ]] || echo "       $0 --oldest [--for DURATION]"
  echo "stages: ${known[*]}"
}

usage_error() {
  { echo "error: $1" && usage; } >&2
  exit 2
}

selected=()
oldest=false
budget_s=
while (($#)); do
  case $1 in
    -h | --help) usage && exit ;;
    --oldest) oldest=true ;;
    --for=*) set -- "$1" --for "${1#*=}" "${@:2}" ;;
    --for)
      [[ -n ${2:-} && $2 =~ ^(([0-9]{1,6})h)?(([0-9]{1,6})m)?(([0-9]{1,6})s)?$ ]] ||
        usage_error "--for needs a duration with a unit, such as 40m or 1h30m"
      budget_s=$((10#0${BASH_REMATCH[2]} * 3600 + 10#0${BASH_REMATCH[4]} * 60 + 10#0${BASH_REMATCH[6]}))
      shift
      ;;
    *)
      contains "$1" "${known[@]}" || usage_error "unknown stage '$1'"
      selected+=("$1")
      ;;
  esac
  shift
done
if $oldest; then
  [[ -n $suite ]] || usage_error "$0 keeps no results, so it has no oldest stages"
  ((${#selected[@]} == 0)) || usage_error "use either --oldest or the names of stages"
elif [[ -n $budget_s ]]; then
  usage_error "--for requires --oldest"
fi

# Build a copy of the checkout at a fixed path. Cargo identifies a file by its path and modification time, and
# `read-tree` writes only files that differ, so the next run from any checkout compiles only the changes.
cd "$(dirname "$0")/.." || exit
export ROWEN_CI_CACHE=${ROWEN_CI_CACHE:-/tmp/rowen-ci-cache}
export CARGO_TARGET_DIR=$ROWEN_CI_CACHE/target
source=$ROWEN_CI_CACHE/source
mkdir -p "$source" "$CARGO_TARGET_DIR"
# A second run would replace the files and binaries that the first one is testing.
exec 9>"$ROWEN_CI_CACHE/lock"
if ! flock --nonblock 9; then
  echo "waiting for another run that uses $ROWEN_CI_CACHE"
  flock 9
  SECONDS=0
fi
export ROWEN_CI_CHECKOUT=$PWD
git update-index -q --refresh || true # Without this, `stash create` fails if a file was only touched.
tree=$(git stash create) # Includes uncommitted changes.
head=$(git rev-parse HEAD)
# The commit for which this run records its results. If it is empty, nothing is recorded.
export ROWEN_CI_COMMIT=
if [[ -n $suite ]] && .ci/results.py is-clean "$head" "${tree:-$head}"; then
  ROWEN_CI_COMMIT=$head
fi
GIT_INDEX_FILE=$ROWEN_CI_CACHE/index git --work-tree="$source" read-tree --reset -u "${tree:-$head}"
git ls-files --others --exclude-standard | sed 's/^/warning: untracked file is not tested: /'
echo "gitdir: $(git rev-parse --absolute-git-dir)" >"$source/.git"
cd "$source" || exit
GIT_INDEX_FILE=$ROWEN_CI_CACHE/index git clean -dfq # Removes files that earlier tests left behind.

export CARGO_TERM_COLOR=never CARGO_INCREMENTAL=0
# Clippy is the compiler of the dev profile, so that linting needs no second build.
export RUSTC_WORKSPACE_WRAPPER=clippy-driver CLIPPY_ARGS=-D__CLIPPY_HACKERY__warnings__CLIPPY_HACKERY__
# Cargo never deletes the output of earlier builds.
if (($(du -sm "$CARGO_TARGET_DIR" | cut -f1) > 40000)); then
  rm -rf "$CARGO_TARGET_DIR"
fi
# Tests that kill a node leave empty cgroups behind. With thousands of them, a kubelet times out while it starts.
find /sys/fs/cgroup -depth -type d -path '*/rowen-tasks-*' -mmin +30 -delete 2>/dev/null || true

logs=$(mktemp -d)
names=()
declare -A users=() deferred=()
passed=false
trap clean_up EXIT
trap 'exit 130' INT TERM HUP

# Stops the running stages. Only `finish` can make the run exit with 0.
clean_up() {
  local code=$? file
  touch "$logs/interrupted"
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

# needed_by STAGE OTHER...: the others need STAGE. It runs whenever one of them is selected, and they cannot run if it
# has failed. Without others, every later stage needs it.
needed_by() {
  local all=" ${known[*]} "
  (($# > 1)) || set -- "$1" "${all#* "$1" }"
  users[$1]+=" ${*:2}"
}

# serves STAGE OTHER...: whether STAGE is one of the others, or one of them needs it, directly or indirectly.
serves() {
  local user
  if contains "$@"; then return 0; fi
  for user in ${users[$1]:-}; do
    if serves "$user" "${@:2}"; then return 0; fi
  done
  return 1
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
  if $oldest; then
    deferred[$1]=${*@Q}
    return
  fi
  ((${#selected[@]} == 0)) || serves "$1" "${selected[@]}" || return 0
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

# cargo_test ARGUMENT...: runs `cargo test --workspace`.
cargo_test() {
  count_tests cargo test --workspace --no-fail-fast "$@"
}

# count_tests COMMAND...: runs Rust tests, and ends with the total of all test programs, because Cargo prints only a
# count for each. Fails if no test ran, for example because a filter names a test that was renamed.
count_tests() {
  "$@" 2>&1 | awk '
    { print; fflush() }
    /^test result: / { passed += $4; failed += $6; ignored += $8 }
    END {
      if (!passed && !failed) { print "error: no test ran"; exit 1 }
      printf "test result: %s. %d passed; %d failed; %d ignored; in all test programs\n",
        failed ? "FAILED" : "ok", passed, failed, ignored
    }'
}

# as_released COMMAND...: runs a command without the compiler settings of CI, so that it builds what a release contains.
as_released() {
  env -u RUSTFLAGS -u RUSTC_WORKSPACE_WRAPPER "$@"
}

# With --oldest, runs the failed stages and then the oldest, each after the stages that it needs. It never interrupts a
# stage, which would waste its work, but it passes over those whose last duration exceeds the remaining time.
run_oldest() {
  local order name seconds other
  $oldest || return 0
  oldest=false
  order=$("$ROWEN_CI_CHECKOUT/.ci/results.py" oldest "$suite")
  while read -r -u 3 name seconds; do
    # Builds and downloads run only for the stages that need them.
    [[ -z ${users[$name]:-} ]] || continue
    ((SECONDS + seconds < ${budget_s:-$limit_s})) || continue
    for other in "${known[@]}"; do
      if serves "$other" "$name" && ! contains "$other" "${names[@]}"; then eval "stage ${deferred[$other]}"; fi
    done
  done 3<<<"$order"
  ((${#names[@]})) || echo "error: no stage fits into $budget_s s"
}

# record NAME RESULT SECONDS NOTE: saves a stage's result at once, so that it outlives an interrupted run.
record() {
  [[ -z $ROWEN_CI_COMMIT || -e $logs/interrupted ]] ||
    "$ROWEN_CI_CHECKOUT/.ci/results.py" record "$suite" "$ROWEN_CI_COMMIT" "$@"
}

run_stage() {
  local log=$1 name=$2 limit=$3 start=$SECONDS left=$((limit_s - SECONDS)) code=0 outcome=FAILED result=failed reason=
  local index
  shift 3
  if ((left <= 0)); then
    echo "FAILED 0 did not start: the run exceeded its limit of $limit_s s" >"$log.result"
    return
  fi
  # After a failed build, the stage would test the binary of an earlier run.
  for index in "${!names[@]}"; do
    if [[ -e $logs/$index.failed ]] && serves "${names[index]}" "$name"; then
      record "$name" "could not run" 0 "${names[index]} failed"
      echo "FAILED 0 could not run: ${names[index]} failed" >"$log.result"
      return
    fi
  done
  ((limit > 0 && limit < left)) || limit=$left
  echo "=== $name"
  # shellcheck disable=SC2016 # The inner shell expands these.
  timeout --kill-after=10 "$limit" bash -euo pipefail -c '. "$1"; shift; "${@:?no command}"' \
    "$name" "$log.functions" "$@" >"$log" 2>&1 9>&- &
  echo $! >"$log.pid"
  wait $! || code=$?
  # `timeout` leads a process group. Stop what is left of it, such as a child that ignores SIGTERM.
  kill -KILL -- "-$(<"$log.pid")" 2>/dev/null || true
  rm "$log.pid"

  if ((code != 0 && SECONDS - start >= limit)); then
    reason="timed out after $limit s"
  elif ((code != 0)); then
    reason="exited with code $code"
  elif [[ -n $(skips "$log") ]]; then
    result="could not run" reason="skipped$(skips "$log" | sed -n '1s/^[^)]*)//p')"
    skips "$log" | grep '^SKIPPED (not allowed)' >/dev/null || outcome=SKIPPED
  else
    outcome=ok result=passed
  fi
  if [[ $outcome == FAILED ]]; then
    touch "$log.failed"
    cp "$log" "$ROWEN_CI_CACHE/failed-$name.log"
  fi
  record "$name" "$result" "$((SECONDS - start))" "$reason"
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
  run_oldest
  meet
  for index in "${!names[@]}"; do
    read -r outcome seconds reason <"$logs/$index.result"
    [[ $outcome != ok && $outcome != SKIPPED ]] || continue
    failed=$((failed + 1))
    echo "--- ${names[index]} $reason"
    grep -anE -A4 '^error|FAILED|FAIL |panicked at|violat' "$logs/$index" | cut -c1-400 | tail -n 60 ||
      tail -n 30 "$logs/$index"
    [[ ! -e $logs/$index.failed ]] || echo "full log: $ROWEN_CI_CACHE/failed-${names[index]}.log"
  done
  echo
  for index in "${!names[@]}"; do
    read -r outcome seconds reason <"$logs/$index.result"
    printf '%-7s %6d s  %s\n' "$outcome" "$seconds" "${names[index]}"
    skips "$logs/$index" | sed 's/^/                  /'
  done
  printf 'total   %6d s\n' "$SECONDS"
  ((${#names[@]} >= ${#known[@]})) || echo "PARTIAL RUN: only ${#names[@]} of ${#known[@]} stages were selected"
  [[ -z $suite || -n $ROWEN_CI_COMMIT ]] || echo "NOT RECORDED: this run did not test a clean commit"
  if ((failed > 0 || ${#names[@]} == 0)); then
    echo "CI FAILED: $failed of ${#names[@]} stages failed"
    exit 1
  fi
  passed=true
  exit 0
}
