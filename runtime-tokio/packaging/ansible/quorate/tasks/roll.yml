---
# All hosts include this file for each turn, which keeps them in step.
- name: Stop if a host has failed
  ansible.builtin.assert:
    that: ansible_play_hosts | length == ansible_play_hosts_all | length
    fail_msg: Another host has failed, so the remaining members are not restarted
    quiet: true

- name: Update one member
  when: inventory_hostname == quorate_turn
  vars:
    quorate_id: "{{ (quorate_status.stdout | from_json).node }}"
    # A node that an operator has cordoned stays so.
    quorate_drains: >-
      {{ quorate_nodes.stdout_lines | map('from_json') | selectattr('node', '==', quorate_id)
         | selectattr('up') | rejectattr('cordoned') | list | length > 0 }}
  block:
    - name: Check that the cluster can spare a node
      ansible.builtin.import_tasks: serving.yml

    - name: List the nodes that run applications
      ansible.builtin.command: "{{ quorate_command }} --json node list"
      register: quorate_nodes
      changed_when: false

    - name: Move applications away
      ansible.builtin.command: "{{ quorate_command }} node drain {{ quorate_id }}"
      changed_when: true
      when: quorate_drains

    - name: Update and restart the node
      ansible.builtin.import_tasks: install.yml

    - name: Wait for the node to return
      ansible.builtin.import_tasks: serving.yml

    - name: Accept applications again
      ansible.builtin.command: "{{ quorate_command }} node uncordon {{ quorate_id }}"
      changed_when: true
      when: quorate_drains
