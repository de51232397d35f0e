---
- name: Install the repository's key
  ansible.builtin.copy:
    src: "{{ quorate_key_file }}"
    dest: /etc/pki/rpm-gpg/RPM-GPG-KEY-quorate
    mode: "0644"

# Disabled except for this role, because an unattended upgrade could restart all nodes at once.
- name: Add the dnf repository
  ansible.builtin.yum_repository:
    name: quorate
    description: Quorate
    baseurl: "{{ quorate_repository }}"
    enabled: false
    gpgcheck: true
    repo_gpgcheck: true
    gpgkey: file:///etc/pki/rpm-gpg/RPM-GPG-KEY-quorate
