---
# Required: the URL of the package repository, its armored public key as a file on the controller, and the version.
# quorate_repository:
# quorate_key_file:
# quorate_version:

# The inventory group of the cluster's voters: up to seven hosts.
quorate_group: quorate

# The shared secret with which the hosts form their cluster. Without one, you join them yourself.
quorate_secret: ""

# The host name or IP address at which the other nodes reach a host. Set it in the inventory. It defaults to
# ansible_host, or the inventory name.
# quorate_address:

# Further contents of quorate.toml and quorate.env.
quorate_settings: {}
quorate_environment: {}

# Whether to use the unit quorate-apps, which runs the node as root and without a sandbox, as applications need.
# By default a new host does if its settings have `apps`, and an installed host keeps its unit.
# quorate_apps:

# Seconds to wait for a node to serve.
quorate_timeout: 120
