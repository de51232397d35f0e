---
- name: Write the settings
  ansible.builtin.template:
    src: "{{ item.name }}.j2"
    dest: /etc/quorate/{{ item.name }}
    owner: root
    group: "{{ item.group }}"
    mode: "{{ item.mode }}"
  loop:
    - {name: quorate.toml, group: root, mode: "0644"}
    - {name: quorate.env, group: root, mode: "0600"}
    - {name: secret, group: quorate, mode: "0640"}
  when: item.name != 'secret' or quorate_secret | length > 0
  # The other files hold credentials.
  diff: "{{ ansible_diff_mode and item.name == 'quorate.toml' }}"
  register: quorate_files
