"""What workloads write to a disk, for the rows of `durability` about the wear of an SD card."""
