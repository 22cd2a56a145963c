"""Executors with one thread each, which the whole process shares."""

import os
from concurrent.futures import ThreadPoolExecutor
from functools import cache


@cache
def worker_thread(name: str) -> ThreadPoolExecutor:
    """Return the executor with this name."""
    return ThreadPoolExecutor(1, name)


# A fork inherits an executor without its thread, and would wait for it for ever.
os.register_at_fork(after_in_child=worker_thread.cache_clear)
