---
# The settings come first, because the package starts or restarts the node.
- name: Create the group
  ansible.builtin.group:
    name: quorate
    system: true

- name: Create the user
  ansible.builtin.user:
    name: quorate
    group: quorate
    system: true
    home: /var/lib/quorate
    create_home: false
    shell: /usr/sbin/nologin

- name: Create the settings directory
  ansible.builtin.file:
    path: /etc/quorate
    state: directory
    mode: "0755"

- name: Configure the node
  ansible.builtin.import_tasks: files.yml

- name: Install with apt
  when: ansible_facts.pkg_mgr == 'apt'
  block:
    - name: Install the Debian package
      ansible.builtin.apt:
        name: quorate={{ quorate_package_version }}
        update_cache: true
        allow_downgrade: true
        allow_change_held_packages: true

    # The role alone chooses the version.
    - name: Hold the package
      ansible.builtin.dpkg_selections:
        name: quorate
        selection: hold

- name: Install the RPM package
  ansible.builtin.dnf:
    name: quorate-{{ quorate_package_version }}
    enablerepo: quorate
    update_cache: true
    allow_downgrade: true
  when: ansible_facts.pkg_mgr != 'apt'

- name: Choose among the installed units
  ansible.builtin.import_tasks: unit.yml

- name: Stop the other unit
  ansible.builtin.systemd_service:
    name: "{{ 'quorate' if quorate_unit == 'quorate-apps' else 'quorate-apps' }}"
    enabled: false
    state: stopped
  when: quorate_has_apps_unit

- name: Start the node, or restart it if the package did not
  ansible.builtin.systemd_service:
    name: "{{ quorate_unit }}"
    enabled: true
    state: >-
      {{ 'restarted' if quorate_is_member
         or (quorate_files is changed and quorate_installed.stdout == quorate_package_version) else 'started' }}
