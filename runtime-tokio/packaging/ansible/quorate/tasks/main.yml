---
- name: Check the variables
  ansible.builtin.assert:
    that:
      - quorate_repository is defined and quorate_key_file is defined and quorate_version is defined
      - inventory_hostname in groups[quorate_group] | default([])
      - groups[quorate_group] | length <= 7
      - not quorate_secret or quorate_secret | length >= 16
      - ansible_facts.pkg_mgr in ['apt', 'dnf', 'dnf5']
    quiet: true

- name: Add the repository
  ansible.builtin.include_tasks:
    file: "{{ 'apt' if ansible_facts.pkg_mgr == 'apt' else 'dnf' }}.yml"

- name: Read the installed version
  ansible.builtin.command:
    cmd: >-
      {{ "dpkg-query --show --showformat=${Version} quorate" if ansible_facts.pkg_mgr == 'apt'
         else "rpm --query --queryformat=%{VERSION} quorate" }}
    expand_argument_vars: false
  register: quorate_installed
  changed_when: false
  failed_when: false
  check_mode: false

- name: Find out whether the node is running # noqa: command-instead-of-module
  ansible.builtin.command: systemctl is-active quorate quorate-apps
  register: quorate_active
  changed_when: false
  failed_when: false
  check_mode: false

- name: Find out which unit is enabled # noqa: command-instead-of-module
  ansible.builtin.command: systemctl is-enabled quorate-apps
  register: quorate_apps_enabled
  changed_when: false
  failed_when: false
  check_mode: false

- name: Choose the unit
  ansible.builtin.import_tasks: unit.yml

- name: Ask the node for its cluster
  ansible.builtin.command: "{{ quorate_command }} --json cluster status"
  register: quorate_status
  changed_when: false
  check_mode: false
  when: quorate_active.rc == 0

- name: Note whether the node is a running member
  ansible.builtin.set_fact:
    quorate_is_member: "{{ quorate_active.rc == 0 and (quorate_status.stdout | from_json).cluster is not none }}"

- name: Find changed settings
  ansible.builtin.import_tasks: files.yml
  check_mode: true
  when: quorate_is_member

- name: Note whether the member needs a restart
  ansible.builtin.set_fact:
    quorate_is_due: >-
      {{ quorate_is_member and (quorate_files is changed or quorate_installed.stdout != quorate_package_version
         or (quorate_unit == 'quorate-apps') != (quorate_apps_enabled.rc == 0)) }}

# No quorum depends on these hosts, and a new cluster forms only when all have started.
- name: Set up new and stopped nodes together
  ansible.builtin.include_tasks: install.yml
  when: not quorate_is_member and not ansible_check_mode

- name: Update running members one at a time
  ansible.builtin.include_tasks: roll.yml
  loop: "{{ ansible_play_batch }}"
  loop_control:
    loop_var: quorate_turn
  when: hostvars[quorate_turn].quorate_is_due and not ansible_check_mode

- name: Report what check mode skips
  ansible.builtin.debug:
    msg: Would install or restart Quorate {{ quorate_version }}
  changed_when: true
  when: ansible_check_mode and (quorate_is_due or not quorate_is_member)

- name: Enable the service
  ansible.builtin.systemd_service:
    name: "{{ quorate_unit }}"
    enabled: true
  when: quorate_is_member or not ansible_check_mode

# With `serial`, a new cluster can form only in the last batch.
- name: Wait for the cluster
  ansible.builtin.include_tasks: serving.yml
  when:
    - not ansible_check_mode and inventory_hostname == ansible_play_hosts | last
    - quorate_secret | length > 0 or quorate_is_member
