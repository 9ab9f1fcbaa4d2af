# scripts/repack builds each RPM from this file and the files of its Debian package.

# RHEL 8 reads gzip, and in FIPS mode it needs SHA-256 digests.
%global _binary_payload w6.gzdio
%global _binary_filedigest_algorithm 8
# The files stay as they are, and the same files give the same package.
%global __os_install_post %{nil}
%global _build_id_links none
%global _buildhost localhost
%global use_source_date_epoch_as_buildtime 1
%global clamp_mtime_to_source_date_epoch 1

Name: %{program}
Version: %{program_version}
Release: 1
Summary: %{title}
License: Apache-2.0
%{?units:Requires(post,preun): systemd}
%{?policy:OrderWithRequires: policycoreutils selinux-policy-targeted}

%description
%include %{_topdir}/description

%install
cp -a "%{tree}/." "%{buildroot}"

%files -f %{_topdir}/files

# $1 is the number of installed versions after the step: 0 in a removal, 2 and then 1 in an upgrade.
%if %{defined units}
# A removal renames changed settings. With the default file in their place, the next backup could delete older ones.
# Only this step runs before rpm decides which files to write, and it must not need a shell.
%pretrans -p <lua>
local settings = "/etc/default/%{name}"
if not posix.stat(settings) and posix.stat(settings .. ".rpmsave") then
    assert(os.rename(settings .. ".rpmsave", settings))
end

%post
set -e
systemd-sysusers %{name}.conf
systemd-tmpfiles --create %{name}.conf || true
%if %{defined policy}
if [ -e /etc/selinux/config ] && command -v semodule >/dev/null; then
    semodule --priority=200 --install=%{policy} || echo "%{name}: cannot install %{policy}; confined services cannot read their SVIDs" >&2
    [ ! -d /run/chancery-svid ] || restorecon -R /run/chancery-svid || true
fi
%endif
# The service does not start until it has a configuration.
[ "$1" != 1 ] || systemctl --quiet --no-reload enable %{name}.service || true
if [ -d /run/systemd/system ]; then
    systemctl daemon-reload || true
    # A removal stops the timer and leaves it enabled, so that backups continue after a reinstallation.
    if [ "$1" = 1 ] && systemctl --quiet is-enabled %{name}-backup.timer 2>/dev/null; then
        systemctl start %{name}-backup.timer || true
    fi
    if systemctl --quiet is-active %{name}.service; then
        echo "%{name}: the new version runs after \`systemctl restart %{name}\`, one machine after the other"
    fi
fi

%preun
if [ "$1" = 0 ]; then
    systemctl --quiet --no-reload disable %{name}.service || true
    [ ! -d /run/systemd/system ] || systemctl stop %{units} || true
fi

%postun
%if %{defined policy}
[ "$1" != 0 ] || semodule --priority=200 --remove=%{name} >/dev/null 2>&1 || true
%endif
[ ! -d /run/systemd/system ] || systemctl daemon-reload || true
%endif
