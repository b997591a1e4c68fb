#!/bin/sh
# The half of `rowen cp` that runs in the job. It needs `tar` only for directories.
#
#   send PATH                          prints one letter for the kind of PATH, and then the file or an archive
#   receive-file PATH NAME MODE        stores standard input as PATH, or as PATH/NAME if PATH is a directory
#   receive-directory PATH NAME MODE   does the same for an archive
set -eu
fail() {
  printf '%s: %s\n' "$path" "$1" >&2
  exit 1
}
has_gnu_tar() {
  tar --version 2>/dev/null | grep -q 'GNU tar'
}
path=${2:-.}
case $path in
  \~ | \~/*) path=$HOME${path#\~} ;;
  /* | . | ./*) ;;
  *) path=./$path ;;
esac

if [ "$1" = send ]; then
  [ -e "$path" ] || fail "no such file or directory in the job"
  [ -r "$path" ] || fail "permission denied in the job"
  if [ -d "$path" ]; then
    printf d
    cd "$path"
    has_gnu_tar || exec tar -cf - .
    # Code 1 only warns that a file, such as a log, changed while it was read.
    tar --hard-dereference -cf - . || [ $? = 1 ]
    exit
  fi
  # An executable file, a private file, or any other file.
  case $(stat -Lc %A "$path") in
    ???[xs]*) printf x ;;
    ????---*) printf p ;;
    *) printf f ;;
  esac
  exec cat "$path"
fi

[ ! -d "$path" ] || path=${path%/}/$3
mode=$(printf %o $((0$4 & ~0$(umask))))
if [ "$1" = receive-directory ]; then
  [ -d "$path" ] || mkdir -m "$(printf %o $((0$mode | 0700)))" "$path"
  cd "$path"
  has_gnu_tar || exec tar -xof -
  exec tar --keep-directory-symlink --no-overwrite-dir -xof -
fi
case $path in */) fail "no such directory in the job" ;; esac
[ ! -L "$path" ] || [ ! -f "$path" ] || path=$(readlink -f "$path")
[ -d "${path%/*}/" ] || fail "no such directory in the job"
[ ! -e "$path" ] || [ -f "$path" ] || exec cat >"$path"
[ -w "${path%/*}/" ] && { [ -w "$path" ] || [ ! -e "$path" ]; } || fail "permission denied in the job"
# An interrupted copy must not replace the file.
temporary=$(mktemp "${path%/*}/.rowen-cp.XXXXXX")
trap 'rm -f "$temporary"' EXIT
trap 'exit 143' HUP TERM
cat >"$temporary"
[ ! -e "$path" ] || mode=$(stat -c %a "$path")
chmod "$mode" "$temporary"
mv -f "$temporary" "$path"
