# make.py fills in this file, and provides the finished tree as the source directory.
%global debug_package %{nil}
%global __os_install_post %{nil}
%global _build_id_links none
%global _buildhost localhost
%global use_source_date_epoch_as_buildtime 1
%global clamp_mtime_to_source_date_epoch 1

Name: quorate
Version: @VERSION@
Release: 1
Summary: @SUMMARY@
License: MIT OR Apache-2.0
Packager: @MAINTAINER@
Requires(pre): /usr/sbin/useradd

%description
@DESCRIPTION@

%install
cp -a %{_sourcedir}/. %{buildroot}

# The scriptlets do not use systemd's macros, which differ between distributions and are missing on Debian.
%pre
getent passwd quorate >/dev/null ||
    useradd --system --user-group --home-dir /var/lib/quorate --shell /sbin/nologin quorate

%post
if [ "$1" = 1 ]; then
    systemctl --no-reload preset quorate.service >/dev/null 2>&1 || :
fi
if [ -d /run/systemd/system ]; then
    systemctl daemon-reload || :
fi
if [ -d /run/systemd/system ] && [ "$1" != 1 ]; then
    for unit in $(systemctl list-units --plain --no-legend --state=active,activating 'quorate.service' 'quorate-apps.service' 'quorate@*.service' | cut -d ' ' -f 1); do
        # Automatic updates could restart a majority of a cluster at once.
        data=/var/lib/$(basename "$unit" .service | sed 's/^quorate-apps$/quorate/; s/@/-/')
        if status=$(timeout 20 /usr/bin/quorate --data "$data" --json cluster status 2>/dev/null) &&
            [ "$(echo "$status" | grep -o '"seat":' | wc -l)" -le 1 ]; then
            systemctl try-restart "$unit" || :
        else
            echo "$unit was not restarted, because it may be in a cluster: restart the members one at a time" >&2
        fi
    done
fi

%preun
if [ "$1" = 0 ]; then
    systemctl --no-reload disable quorate.service quorate-apps.service quorate@.service >/dev/null 2>&1 || :
    [ ! -d /run/systemd/system ] || systemctl stop quorate.service quorate-apps.service 'quorate@*.service' || :
fi

%postun
[ ! -d /run/systemd/system ] || systemctl daemon-reload || :

%files
%dir /etc/quorate
%config(noreplace) /etc/quorate/quorate.toml
%config(noreplace) /etc/quorate/quorate.env
/usr/bin/quorate
/usr/lib/systemd/system/quorate.service
/usr/lib/systemd/system/quorate-apps.service
/usr/lib/systemd/system/quorate@.service
/usr/lib/sysusers.d/quorate.conf
/usr/share/bash-completion/completions/quorate
/usr/share/fish/vendor_completions.d/quorate.fish
/usr/share/zsh/site-functions/_quorate
%dir /usr/share/doc/quorate
%license /usr/share/doc/quorate/copyright
%doc /usr/share/man/man1/quorate.1.gz
