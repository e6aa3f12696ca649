# SPDX-License-Identifier: Apache-2.0
# A DRBD 9 volume for the data directory: two copies, and a third machine without a disk that breaks ties.
# Replace the host names, addresses and disks. docs/user/high-availability.md has the steps.
resource polylog {
    options {
        auto-promote no;
        quorum majority;
        # A primary that is cut off must fail its syncs. The broker then exits without a further acknowledgement.
        on-no-quorum io-error;
    }
    net {
        # A sync returns only when both disks have the data.
        protocol C;
    }
    on alpha {
        node-id 0;
        address 192.0.2.1:7789;
        device minor 0;
        disk /dev/vg0/polylog;
        meta-disk internal;
    }
    on beta {
        node-id 1;
        address 192.0.2.2:7789;
        device minor 0;
        disk /dev/vg0/polylog;
        meta-disk internal;
    }
    on witness {
        node-id 2;
        address 192.0.2.3:7789;
        device minor 0;
        disk none;
        meta-disk internal;
    }
    connection-mesh {
        hosts alpha beta witness;
    }
}
