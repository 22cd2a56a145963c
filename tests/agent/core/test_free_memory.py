"""Free memory respects the limits of systemd and Docker."""

import pytest

from flockmq_agent.core.reports.process_usage import memory_free_mb

MB = 10**6
V2 = {
    "memory.current": 250 * MB,
    "memory.stat": f"anon 1\ninactive_file {30 * MB}\nactive_file {20 * MB}",
}
V1 = {"memory.usage_in_bytes": 250 * MB, "memory.stat": f"total_inactive_file {50 * MB}"}


@pytest.mark.parametrize(
    ("membership", "folder", "files", "free_mb"),
    [
        ("0::/system.slice/a.service", "system.slice/a.service", V2 | {"memory.max": 300 * MB}, 100),
        ("0::/system.slice/a.service", "system.slice", V2 | {"memory.max": "max", "memory.high": 400 * MB}, 200),
        ("0::/", "", V2 | {"memory.max": 100 * MB}, 0),
        ("0::/", "", V2 | {"memory.max": 9000 * MB}, 1024),
        ("0::/", "", {}, 1024),
        ("5:cpu:/\n4:memory:/docker/1f", "memory", V1 | {"memory.limit_in_bytes": 300 * MB}, 100),
    ],
    ids=["service", "slice", "container", "wide limit", "no limit", "version 1"],
)  # fmt: skip
def test_tightest_limit_counts(tmp_path, membership, folder, files, free_mb):
    tree = {f"sys/fs/cgroup/{folder}/{name}": text for name, text in files.items()}
    tree |= {"proc/meminfo": "MemAvailable: 1000000 kB", "proc/self/cgroup": membership}
    for name, text in tree.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(f"{text}\n")
    assert memory_free_mb(tmp_path) == free_mb
