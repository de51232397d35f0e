---
# A linearizable read needs a quorum and a node that has caught up. Exit code 3 means that the key does not exist.
- name: Wait until every node serves reads
  ansible.builtin.command: "{{ quorate_command }} reg get ansible-probe --timeout 2s"
  delegate_to: "{{ item }}"
  loop: "{{ groups[quorate_group] }}"
  register: quorate_read
  until: quorate_read.rc | default(1) in [0, 3]
  retries: "{{ quorate_timeout | int // 2 }}"
  delay: 2
  changed_when: false
  failed_when: quorate_read.rc not in [0, 3]
