---
- name: Look for the unit for applications
  ansible.builtin.stat:
    path: /usr/lib/systemd/system/quorate-apps.service
  register: quorate_apps_file

# Unlike a registered result, a fact is not overwritten when another host's turn skips these tasks.
- name: Note whether the package has that unit
  ansible.builtin.set_fact:
    quorate_has_apps_unit: "{{ quorate_apps_file.stat.exists }}"
