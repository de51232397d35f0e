---
galaxy_info:
  role_name: quorate
  author: the authors of Quorate
  description: Installs a Quorate cluster, and upgrades it one node at a time
  license: MIT OR Apache-2.0
  min_ansible_version: "2.16"
  standalone: true
dependencies: []
