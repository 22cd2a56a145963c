"""Loggers of flockmq's three packages, all below the logger `flockmq`."""

import logging


def get_logger(module: str) -> logging.Logger:
    """Return a module's logger: `flockmq.agent.device` for `flockmq_agent.device`.

    Programs configure all of flockmq's logging through `logging.getLogger("flockmq")`.
    """
    logger = logging.getLogger(module.replace("flockmq_", "flockmq.", 1))
    logger.addFilter(_escape)
    return logger


def _escape(record: logging.LogRecord) -> bool:
    """Escape what is not printable, since clients could otherwise forge lines by their ids and topics."""
    message = record.getMessage()
    if not message.isprintable():
        record.msg = "".join(char if char.isprintable() else ascii(char)[1:-1] for char in message)
        record.args = ()
    return True
