---
quorate_command: runuser -u quorate -- /usr/bin/quorate --data /var/lib/quorate
quorate_package_version: "{{ quorate_version | replace('-', '~') }}"
