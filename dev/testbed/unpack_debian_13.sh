#!/usr/bin/env bash
# Unpacks packages of Debian 13 with all their dependencies, including the C library. It installs nothing on the host.
# Usage: dev/testbed/unpack_debian_13.sh [--suite SUITE] DIRECTORY PACKAGE...
# SUITE names another release of Debian, such as forky.
set -euo pipefail

suite=trixie
if [[ $1 == --suite ]]; then
  suite=$2
  shift 2
fi
root=$(realpath "$1")
scratch=$(mktemp --directory)
trap 'rm -rf "$scratch"' EXIT
cd "$scratch"
mkdir -p lists/partial archives/partial
# An empty package database makes apt download every dependency.
touch status
# shellcheck disable=SC2016 # apt expands this.
mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | sed -n 1p)
[[ -n $mirror ]] || { echo "error: apt has no Debian mirror; run apt-get update" >&2; exit 1; }
echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror $suite main" >sources.list
apt=(apt-get -qq -o APT::Sandbox::User=root -o Debug::NoLocking=1 -o "Dir::Cache=$PWD"
  -o "Dir::Etc::SourceList=$PWD/sources.list" -o Dir::Etc::SourceParts=-
  -o "Dir::State::Lists=$PWD/lists" -o "Dir::State::status=$PWD/status")
"${apt[@]}" update
"${apt[@]}" --yes --download-only --no-install-recommends install "${@:2}"
for package in archives/*.deb; do
  dpkg --extract "$package" "$root"
done
touch "$root/unpacked"
