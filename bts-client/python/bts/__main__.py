"""Runs the bundled `bts` command. For example, ``python -m bts up`` starts a cluster."""

from _bts_command import main  # type: ignore[import-untyped, unused-ignore]

if __name__ == "__main__":
    main()
