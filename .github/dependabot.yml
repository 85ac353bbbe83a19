version: 2
updates:
  - package-ecosystem: cargo
    # The other lock files name the versions of peers that the results were measured with.
    directory: /
    schedule:
      interval: monthly
    # The manifest has the oldest versions that work, and raising them would affect users.
    versioning-strategy: lockfile-only
    groups:
      crates:
        patterns: ["*"]

  - package-ecosystem: github-actions
    directory: /
    schedule:
      interval: monthly
    groups:
      actions:
        patterns: ["*"]
