"""`python -m liferaft_etcd` runs the command `liferaft-etcd`."""

from liferaft_etcd.command import main

if __name__ == "__main__":
    main()
