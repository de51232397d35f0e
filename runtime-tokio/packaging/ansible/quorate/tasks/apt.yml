---
- name: Install the repository's key
  ansible.builtin.copy:
    src: "{{ quorate_key_file }}"
    dest: /usr/share/keyrings/quorate.asc
    mode: "0644"

- name: Add the apt source
  ansible.builtin.copy:
    content: |
      deb [signed-by=/usr/share/keyrings/quorate.asc] {{ quorate_repository }} ./
    dest: /etc/apt/sources.list.d/quorate.list
    mode: "0644"
