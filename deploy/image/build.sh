#!/usr/bin/env bash
# Builds the image of the Helm chart as an archive in the format of `docker save`. Needs no container engine, no network
# and no root access.
#
# There is no base image. The tools that the scripts need and all shared libraries are copied from this machine, so they
# match binaries that were built here.
set -euo pipefail
umask 022
here=$(dirname "$(realpath "$0")")
tools=(bash sh base64 cat chmod cmp cp curl date env grep head jq ls mkdir mktemp mv nsenter rm sleep stat sync tail tar)

fail() { echo "error: $*" >&2; exit 1; }
digest() { sha256sum "$1" | cut -d ' ' -f 1; }
pack() { tar --create --sort=name --owner=0 --group=0 --numeric-owner --mtime="@${SOURCE_DATE_EPOCH:-0}" "$@"; }

# Usage: add_program FILE NAME
add_program() {
  local libraries file
  install -D "$1" "$root/usr/bin/$2"
  libraries=$(ldd "$1" 2>/dev/null) || true # fails for a static binary
  [[ $libraries != *'not found'* ]] || fail "$1 needs a library that is not installed; see \`ldd $1\`"
  echo "$1" >>"$work/sources"
  while read -r file; do
    [[ -e $root$file ]] || install -D "$file" "$root$file"
    echo "$file" >>"$work/sources"
  done < <(grep -o '/[^ ]*' <<<"$libraries")
}

# Adds the licenses of the copied files, and their packages' versions for vulnerability scanners.
add_package_records() {
  local package
  mkdir -p "$root/var/lib/dpkg/status.d"
  # dpkg may know a file by its path from before /usr was merged.
  while read -r package; do
    dpkg-query --status "$package" >"$root/var/lib/dpkg/status.d/${package%:*}"
    local license=/usr/share/doc/${package%:*}/copyright
    [[ ! -e $license ]] || install -D -m 644 "$license" "$root$license"
  done < <(xargs -d '\n' realpath <"$work/sources" | sed 'p; s|^/usr||' | sort -u |
    xargs -d '\n' dpkg-query --search 2>/dev/null | sed -n 's/^\([^ ]*\): .*/\1/p' | sort -u)
  cp -R /usr/share/common-licenses "$root/usr/share/"
}

if (($# < 3 || $# > 4)); then
  echo "Usage: $0 ROWEN ROWEN_KUBE ARCHIVE [NAME:TAG (default: rowen:VERSION)]" >&2
  exit 2
fi
for binary in "$1" "$2"; do
  [[ -f $binary && -x $binary ]] || fail "$binary is not an executable file"
done
name=${4:-rowen:$("$(realpath "$1")" --version | cut -d ' ' -f 2)}
[[ ${name##*/} == ?*:?* ]] || fail "the image name $name has no tag; use NAME:TAG"
case $(uname -m) in
  x86_64) architecture=amd64 ;;
  aarch64) architecture=arm64 ;;
  *) fail "$(uname -m) is not supported; build on x86-64 or 64-bit Arm" ;;
esac

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
root=$work/root
add_program "$1" rowen
add_program "$2" rowen-kube
for tool in "${tools[@]}"; do
  file=$(PATH=/usr/bin:/bin:$PATH type -P "$tool") || fail "$tool is not installed, and the image needs it"
  add_program "$file" "$tool"
done
ln -s usr/bin "$root/bin"
install -d -m 1777 "$root/tmp"
install -D -t "$root/usr/libexec/rowen" "$here"/scripts/*
install -D -m 644 -t "$root/usr/share/doc/rowen" "$here"/../../LICENSE-*
install -D -m 644 /etc/os-release "$root/etc/os-release"
for bundle in /etc/pki/tls/certs/ca-bundle.crt /etc/ssl/certs/ca-certificates.crt; do
  [[ ! -e $bundle ]] || install -D -m 644 "$bundle" "$root/etc/ssl/certs/ca-certificates.crt"
done
printf '%s\n' root:x:0:0::/:/bin/bash rowen:x:65532:65532::/tmp:/bin/bash >"$root/etc/passwd"
printf '%s\n' root:x:0: rowen:x:65532: >"$root/etc/group"
echo 'hosts: files dns' >"$root/etc/nsswitch.conf"
if command -v dpkg-query >/dev/null; then add_package_records; fi

pack --file "$work/layer.tar" --directory "$root" .
jq -n --arg architecture "$architecture" --arg layer "sha256:$(digest "$work/layer.tar")" '{
  os: "linux", $architecture, rootfs: {type: "layers", diff_ids: [$layer]},
  config: {User: "65532:65532", Env: ["PATH=/usr/bin"], Entrypoint: ["rowen"], WorkingDir: "/tmp"}
}' >"$work/config.json"
jq -n --arg name "$name" '[{Config: "config.json", RepoTags: [$name], Layers: ["layer.tar"]}]' >"$work/manifest.json"
pack --directory "$work" manifest.json config.json layer.tar >"$3"
echo "wrote $name to $3"
