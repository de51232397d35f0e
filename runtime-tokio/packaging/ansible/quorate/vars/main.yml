---
# An installed host keeps its unit, because the other one runs its programs as another user.
quorate_wants_apps_unit: >-
  {{ quorate_apps | default(quorate_apps_enabled.rc == 0 if quorate_installed.stdout
     is match('[0-9]') else quorate_settings.apps | default(false)) | bool }}
# Packages before 0.3 have one unit.
quorate_unit: "{{ 'quorate-apps' if quorate_wants_apps_unit | bool and quorate_has_apps_unit else 'quorate' }}"
# The data directory belongs to the user of whichever unit has run last.
quorate_command: >-
  sh -c 'exec runuser -u "$(stat -c %U /var/lib/quorate)" -- /usr/bin/quorate --data /var/lib/quorate "$@"' sh
quorate_package_version: "{{ quorate_version | replace('-', '~') }}"
