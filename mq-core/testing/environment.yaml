# The programs of the slower tests that Debian stable lacks. `make servers` installs them in target/servers.
channels: [conda-forge]
dependencies:
  - actionlint=1.7.12
  - mysql-server=9.6.0
  - seaweedfs=4.18
  - shellcheck=0.11.0
