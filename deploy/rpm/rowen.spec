# Packages the files that `cargo xtask package` has staged. It must behave like deploy/debian/postinst.

# The binaries are already stripped, and may be for another architecture.
%global __os_install_post %{nil}
%global debug_package %{nil}
%global _build_id_links none
# Newer compressors and digests depend on the build machine's rpm, and RHEL 8 must read the package, also in FIPS mode.
%global _binary_payload w6.gzdio
%global _binary_filedigest_algorithm 8
%global _rpmformat 4
%global use_source_date_epoch_as_buildtime 1
%global clamp_mtime_to_source_date_epoch 1
# The interpreters of the examples are not dependencies.
%global __requires_exclude_from ^/usr/share/

Name: rowen
Version: %{rowen_version}
Release: 1
Summary: GPU scheduler for training and inference
License: MIT OR Apache-2.0
Requires(post): coreutils
# When an image is built, systemd-sysusers must be installed first. A client needs no systemd.
OrderWithRequires(post): systemd
Suggests: pmix

%description
One binary contains the control plane, the node agent and the command line.

%prep

%build

%install
mkdir -p %{buildroot}
cp -a %{_topdir}/usr/ %{buildroot}/

%post
# The settings are not a configuration file of the package, because rpm would then add them to an existing node in an
# upgrade. $1 is 1 in the first installation.
settings=/etc/rowen/agent.env
if [ "$1" = 1 ] && [ ! -e "$settings" ] && [ ! -L "$settings" ]; then
  install -D -m 600 /usr/share/rowen/agent.env "$settings"
fi
if command -v systemd-sysusers >/dev/null; then
  systemd-sysusers rowen.conf
fi
if [ -d /run/systemd/system ]; then
  systemctl daemon-reload || true
fi

%files
/usr/bin/rowen*
/usr/lib/systemd/system/*
/usr/lib/systemd/user/*
/usr/lib/sysusers.d/rowen.conf
/usr/share/rowen
%license /usr/share/licenses/rowen
%doc /usr/share/doc/rowen
