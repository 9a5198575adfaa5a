"""Runs the bundled `bts` command. For example, ``python -m bts up`` starts a cluster."""

from _bts_command import main

if __name__ == "__main__":
    main()
