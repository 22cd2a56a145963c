"""Loggers of the packages `flockmq_agent` and `flockmq_broker`, placed below the logger `flockmq`."""

import logging

__all__ = ["get_logger"]


def get_logger(module: str) -> logging.Logger:
    """Return a module's logger: `flockmq.agent.device` for `flockmq_agent.device`.

    Programs configure all of flockmq's logging through `logging.getLogger("flockmq")`.
    """
    return logging.getLogger(module.replace("flockmq_", "flockmq.", 1))
