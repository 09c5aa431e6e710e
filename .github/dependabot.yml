# The clients in mq-core/testing are left out, because the tests pin old releases of them on purpose.
version: 2
updates:
  - package-ecosystem: cargo
    directory: /
    schedule: {interval: monthly}
    groups:
      compatible: {update-types: [minor, patch]}
  - package-ecosystem: npm
    directories: [/, /txn/clients/typescript]
    schedule: {interval: monthly}
    groups:
      compatible: {update-types: [minor, patch]}
  - package-ecosystem: github-actions
    directory: /
    schedule: {interval: monthly}
