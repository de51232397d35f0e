---
- name: Look for the unit for applications
  ansible.builtin.stat:
    path: /usr/lib/systemd/system/quorate-apps.service
  register: quorate_apps_file
